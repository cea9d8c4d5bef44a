import {
  ENDS_BATCH,
  EntryPositions,
  rewindToBatch,
  type ScanState,
  startScan,
  type Window,
} from '../../codec/bytes/memory.js'
import type { EntryRun } from '../../codec/record/format.js'
import { invariantViolation } from '../../common/errors.js'
import { sizes } from '../../common/tuning.js'
import type { Segment } from '../../segments/model/segment.js'
import {
  assertEndMatches,
  assertEndMatchesLink,
  ScanFailure,
  startScanIn,
  startSegmentScan,
} from '../../segments/reading/scan.js'
import { skipEntries } from './offset-tables.js'
import type { ReadPlan } from './read-plan.js'
import type { ReadSide } from './read-side.js'
import type { EntryBlock, ScanPosition } from './tail-cache.js'
import { WindowReader } from './window-reader.js'

/** Factor by which each read grows until it reaches the target size. */
const GROWTH = 4
/** Headroom for size estimates, because entries vary in size. */
const ESTIMATE_MARGIN = 1.1

/** The range that a cursor needs next, both ends inclusive. */
export interface ReadRequest {
  segment: Segment
  index: number
  lastIndex: number
}

/** Start of a run: consecutive entries that are verified one by one, beginning in the middle of a commit. */
interface RunStart {
  offset: number
  /** Minimum read size that reaches the entry. */
  minBytes: number
  /** Number of entries between `offset` and the entry at `index`. */
  skip: number
  index: number
}

/** A window and the entries found in it so far. */
interface WindowScan extends ReadRequest {
  window: Window
  found: EntryPositions
  /** Index of the first entry found. */
  firstIndex: number
}

/**
 * Reads blocks of verified entries from segment files for one cursor. Reads start small and grow, so a short replay
 * does little I/O.
 *
 * There are two modes. A scan verifies complete commits and the checksum chain between them. A run verifies individual
 * entries, like `get()`. A bounded read uses a run up to the end of its first commit, or throughout if it is short.
 */
export class BlockSource {
  readonly #side: ReadSide
  #windows: WindowReader | undefined
  readonly #plan: ReadPlan
  #nextBytes: number
  #segment: Segment | undefined
  /** Where reading continues in `#segment`. At most one of `#scan` and `#run` is set. */
  #scan: ScanState | undefined
  #run: RunStart | undefined
  /** Set while `#scan` is in the intact commits of a corrupt segment. It must not read beyond `end`. */
  #intact: { scan: ScanState; end: number } | undefined
  /** Becomes `#scan` at the next read. Most tails find the next block in the cache too, and never need the copy. */
  #resumeAt: ScanPosition | undefined
  /** Incremented by `invalidate()`. A read that started in an earlier generation is stale. */
  #generation = 0
  #isClosed = false

  constructor(side: ReadSide, plan: ReadPlan) {
    this.#side = side
    this.#plan = plan
    this.#nextBytes = Math.min(sizes.firstWindowBytes, plan.targetBytes)
  }

  /** Created at the first read, because a tail that keeps up reads no file. */
  get #reader(): WindowReader {
    this.#windows ??= new WindowReader(this.#side, this.#plan.reusesBuffers)
    return this.#windows
  }

  /**
   * Returns the block that contains the requested index, or undefined if the read was invalidated.
   *
   * After a failure, the next call repeats the same scan. A new seek would not verify the link to the previous commit,
   * and in a bounded read, not even the commit itself.
   */
  async next(request: ReadRequest): Promise<EntryBlock | undefined> {
    const generation = this.#generation
    this.#resume()
    const before = this.copyPosition()
    try {
      return await this.#read(request)
    } catch (error) {
      this.restart(generation === this.#generation ? before : undefined)
      throw error
    }
  }

  async #read(request: ReadRequest): Promise<EntryBlock | undefined> {
    const generation = this.#generation
    const at = this.#scan ?? this.#run
    if (this.#segment !== request.segment || at === undefined || at.index > request.index) await this.#seek(request)
    let block: EntryBlock | undefined
    if (this.#run !== undefined && generation === this.#generation) block = await this.#readByRun(this.#run, request)
    // A scan can start several blocks early. Returning those would reset the caller's retry count without progress.
    const isFound = () => block !== undefined && block.firstIndex + block.found.count > request.index
    while (!isFound() && this.#scan !== undefined && generation === this.#generation && !this.#isClosed) {
      block = await this.#readByScan(request)
    }
    return generation === this.#generation ? block : undefined
  }

  /**
   * Call this after `next()` has failed on corruption. The corrupt bytes may only lie on the way to the requested entry,
   * as they do when a crash has left no seek points, or later in the same window. If the entry's own commit is intact,
   * makes the next read start in the intact commits around it, and resolves with true. Reads the whole segment.
   */
  async avoidCorruption(failure: ScanFailure, { segment, index }: ReadRequest): Promise<boolean> {
    const generation = this.#generation
    const { corruptSegments, state } = this.#side
    await corruptSegments.examine(failure)
    const run = corruptSegments.intactRunAt(segment, index)
    if (run === undefined || generation !== this.#generation) return false

    this.restart()
    this.#segment = segment
    this.#scan = startScanIn(state.format, segment.header, {
      offset: run.offset,
      index: run.firstIndex,
      limit: run.end,
    })
    this.#intact = { scan: this.#scan, end: run.end }
    return true
  }

  /** Starts reading the next window while the caller processes the current one. */
  readAhead(lastIndex: number): void {
    if (this.#scan === undefined || this.#scan === this.#intact?.scan) return
    const { offset, index } = this.#scan
    const segment = this.#segment!
    const bytes = lastIndex < segment.lastIndex ? estimateBytes(segment, lastIndex - index + 1) : this.#plan.windowBytes
    this.#reader.readAhead(segment, offset, Math.min(bytes, this.#plan.windowBytes))
  }

  /** Releases the current window. */
  release(): void {
    this.#windows?.release()
  }

  /** Discards buffered and in-flight reads. */
  invalidate(): void {
    this.#generation++
    this.restart()
  }

  /** Makes the next read start at `position`, or else look up its offset, instead of continuing from the previous read. */
  restart(position?: ScanPosition): void {
    this.#scan = this.#run = undefined
    this.#resumeAt = position
    this.#windows?.reset()
  }

  /** Where the scan has stopped, for `restart()` of another source. */
  copyPosition(): ScanPosition | undefined {
    return this.#scan && { segment: this.#segment!, scan: copyScan(this.#scan) }
  }

  #resume(): void {
    if (this.#resumeAt === undefined) return
    this.#segment = this.#resumeAt.segment
    this.#scan = copyScan(this.#resumeAt.scan)
    this.#resumeAt = undefined
  }

  close(): void {
    this.#isClosed = true
    this.invalidate()
  }

  async #seek({ segment, index, lastIndex }: ReadRequest): Promise<void> {
    const generation = this.#generation
    const { state, tables } = this.#side
    this.#segment = segment
    this.#scan = this.#run = undefined
    if (index === segment.firstIndex) this.#scan = startSegmentScan(state.format, segment)
    else if (lastIndex >= segment.lastIndex || this.#lacksOffsets(segment, index)) {
      // Start at a commit boundary, because only a scan detects a break in the commit chain.
      const scan = await this.#scanFrom(segment, index)
      if (generation === this.#generation) this.#scan = scan
    } else {
      const { offset, length, skip } = await tables.find(segment, index)
      if (generation === this.#generation) this.#run = { offset, minBytes: length, skip, index }
    }
  }

  /** The active segment has no stored offsets, and building them would scan all of it. */
  #lacksOffsets(segment: Segment, index: number): boolean {
    return !segment.sealed && this.#side.tables.locate(segment, index) === undefined
  }

  async #scanFrom(segment: Segment, index: number): Promise<ScanState> {
    const { tables, seekIndex } = this.#side
    return tables.scanFrom(segment, index) ?? seekIndex.scanFrom(segment, index)
  }

  // ---- runs

  async #readByRun(start: RunStart, request: ReadRequest): Promise<EntryBlock | undefined> {
    const { format } = this.#side.state
    const { segment, lastIndex } = request
    const generation = this.#generation
    const bound = this.#endOffsetBound(request)
    const isShort = bound - start.offset <= sizes.firstWindowBytes
    let bytes = Math.max(this.#nextReadSize(), start.minBytes)
    const isInRange = start.offset >= segment.contentStart && start.offset < bound
    while (isInRange && !this.#isClosed) {
      const length = Math.min(bytes, bound - start.offset)
      const { window, requestedBytes } = await this.#reader.read(segment, { offset: start.offset, length })
      if (generation !== this.#generation) return undefined
      const found = new EntryPositions()
      const position = skipEntries(format, segment, window, start.skip)
      if (position === undefined) break
      const run = this.#runFrom(position, start.index, { segment, lastIndex })
      const stop = this.#readRun(window, run, { found, isShort })
      const current = { ...request, window, found, firstIndex: start.index }
      if (stop === 'bad' || (stop === 'commit' && found.count === 0)) break
      if (
        stop === 'more' &&
        countInCompleteBatches(found) === 0 &&
        bytes < this.#plan.windowBytes &&
        length < bound - start.offset
      ) {
        bytes = Math.max(run.position + run.need, Math.min(bytes * GROWTH, this.#plan.windowBytes))
        continue
      }
      if (stop === 'more' && found.count === 0) {
        if (run.position + run.need > bound - start.offset || window.length < requestedBytes) break
        bytes = run.position + run.need
        continue
      }
      return this.#endRun(run, stop, current)
    }
    if (!this.#isClosed) await this.#fallBackToScan(start, request)
    return undefined
  }

  #runFrom(
    position: number,
    index: number,
    { segment, lastIndex }: Pick<ReadRequest, 'segment' | 'lastIndex'>,
  ): EntryRun {
    const { header } = segment
    return {
      position,
      index,
      lastIndex: Math.min(lastIndex, segment.lastIndex),
      binding: this.#side.state.format.bind(header),
      maxEntryBytes: header.maxEntryBytes,
      need: 0,
    }
  }

  /** In a short range, the run skips commit framing and continues with the next commit. */
  #readRun(window: Window, run: EntryRun, { found, isShort }: { found: EntryPositions; isShort: boolean }) {
    const { format } = this.#side.state
    let stop = format.readRun(window, run, found)
    while (isShort && stop === 'commit' && run.index <= run.lastIndex) {
      const before = run.position
      run.position = format.skipFrames(window, before, run.binding)
      stop = format.readRun(window, run, found)
      if (run.position === before) break
    }
    return stop
  }

  /** Records where to continue: after the last complete batch, or with a scan from the next commit. */
  #endRun(run: EntryRun, stop: 'done' | 'commit' | 'more', current: WindowScan): EntryBlock {
    const { window, found, firstIndex } = current
    this.#run = undefined
    if (stop === 'more') {
      const complete = countInCompleteBatches(found)
      const isPartial = complete > 0 && complete < found.count
      const next = isPartial ? found.slots[complete]! & ~ENDS_BATCH : run.position
      if (isPartial) found.keep(complete)
      this.#run = { offset: window.start + next, minBytes: 0, skip: 0, index: firstIndex + found.count }
      return { window, found, firstIndex }
    }
    // The run may have stopped in the middle of a commit, but nothing more is requested.
    if (stop === 'done' && run.lastIndex === current.lastIndex) return { window, found, firstIndex }
    const { binding, maxEntryBytes, index } = run
    const limit = current.segment.end.offset
    const offset = window.start + run.position
    this.#scan = startScan({ binding, maxEntryBytes, offset, limit, index, previousCrc: undefined })
    const hasMore = stop === 'commit' && index <= current.lastIndex && offset < window.start + window.length
    if (hasMore) this.#scanWindow(this.#scan, current)
    return { window, found, firstIndex }
  }

  /** The entry is corrupt or not at its indexed offset. A scan from a commit boundary determines which. */
  async #fallBackToScan({ index }: RunStart, { segment }: ReadRequest): Promise<void> {
    const generation = this.#generation
    this.#run = undefined
    this.#windows?.reset()
    const scan = await this.#scanFrom(segment, index)
    if (generation === this.#generation) this.#scan = scan
  }

  // ---- scans

  async #readByScan(request: ReadRequest): Promise<EntryBlock | undefined> {
    const { segment, index, lastIndex } = request
    const generation = this.#generation
    const scan = this.#scan!
    // An append can replace `segment.end` during the read.
    const { end } = segment
    // Once the intact commits are used up, the scan meets the corruption, or the commits that were appended since.
    const isInIntactRun = scan === this.#intact?.scan && scan.offset < this.#intact.end
    const limit = isInIntactRun ? this.#intact!.end : end.offset
    scan.limit = limit
    let bound = this.#endOffsetBound(request)
    let bytes = this.#nextReadSize()
    while (!this.#isClosed) {
      const { offset } = scan
      if (offset >= limit) {
        const reason = `the data ends before entry ${index}`
        throw new ScanFailure(segment, { kind: 'bad', offset, reason, blank: false })
      }
      const length = Math.min(bytes, Math.max(bound, offset + 1) - offset, limit - offset)
      const { window, requestedBytes } = await this.#reader.read(segment, { offset, length })
      if (generation !== this.#generation) return undefined
      const found = new EntryPositions(estimateEntries(segment, window.length))
      const current = { segment, index, lastIndex, window, found, firstIndex: scan.index }
      const before = copyScan(scan)
      const stop = this.#scanWindow(scan, current)
      // No later commit links to the last one yet. The writer knows its CRC, but a follower's watermark has none.
      if (stop.kind === 'end' && this.#side.state.follower === undefined) assertEndMatches(segment, scan, end)
      if (current.found.count > 0 && !this.#needsLargerWindow(scan, bytes, current))
        return { window, found, firstIndex: current.firstIndex, endPosition: scan.offset - window.start }
      if (current.found.count > 0) {
        // The window ends inside its first batch. Retry with a larger one to deliver the batch as one chunk.
        bytes = Math.min(Math.max(bytes * GROWTH, length), this.#plan.windowBytes)
        Object.assign(scan, before)
      } else if (stop.kind === 'more') bytes = grow(bytes, stop.need, window.length < requestedBytes, segment)
      bound = limit
      if (current.found.count === 0) this.#assertProgress(scan, { offset, length: window.length }, bytes)
    }
    return undefined
  }

  /** Scans the rest of the window and appends the entry positions to `found`. */
  #scanWindow(scan: ScanState, current: WindowScan): ReturnType<ReadSide['state']['format']['scan']> {
    const { window, found, firstIndex, segment, lastIndex } = current
    const stop = this.#side.state.format.scan(window, scan, found)
    if (stop.kind === 'bad' || stop.kind === 'unsupported') throw new ScanFailure(segment, stop)
    if (stop.kind === 'end') assertEndMatchesLink(segment, scan)
    // Leave a partial batch for the next window, unless it is the only batch in this one.
    const isPartial = stop.kind === 'more' && scan.remaining > 0 && scan.index <= lastIndex
    if (isPartial && scan.batch.found > 0) rewindToBatch(scan, found)
    if (firstIndex + found.count !== scan.index) {
      const message = `A scan from entry ${firstIndex} to ${scan.index} found ${found.count} entries.`
      throw invariantViolation(message, { index: firstIndex, segment: segment.path, offset: window.start })
    }
    return stop
  }

  #needsLargerWindow(scan: ScanState, bytes: number, { found, lastIndex }: WindowScan): boolean {
    const hasCompleteBatch = scan.remaining === 0 || scan.index > lastIndex || countInCompleteBatches(found) > 0
    return !hasCompleteBatch && bytes < this.#plan.windowBytes
  }

  /** Guards against an endless loop: a read that found no entry must advance or increase the read size. */
  #assertProgress(
    { offset, limit, index }: ScanState,
    before: { offset: number; length: number },
    bytes: number,
  ): void {
    if (offset !== before.offset || Math.min(bytes, limit - offset) > before.length) return
    const segment = this.#segment!.path
    throw invariantViolation(`A cursor made no progress at offset ${offset} of ${segment}.`, { index, segment, offset })
  }

  // ---- read sizes

  /** An upper bound for the end offset of the requested range, computed without I/O. */
  #endOffsetBound({ segment, lastIndex }: ReadRequest): number {
    const { end } = segment
    const last = lastIndex < end.lastIndex ? this.#side.tables.locate(segment, lastIndex) : undefined
    return last === undefined || last.length === 0 ? end.offset : last.offset + last.length
  }

  #nextReadSize(): number {
    const bytes = this.#nextBytes
    this.#nextBytes = Math.min(bytes * GROWTH, this.#plan.targetBytes)
    return this.#reader.grant(bytes)
  }
}

function copyScan(scan: ScanState): ScanState {
  return { ...scan, batch: { ...scan.batch } }
}

export function averageEntryBytes({ end, contentStart, firstIndex }: Segment): number {
  return (end.offset - contentStart) / (end.lastIndex - firstIndex + 1)
}

/** Estimates the size of `count` entries from the segment's average entry size. */
function estimateBytes(segment: Segment, count: number): number {
  return sizes.overlapBytes + Math.ceil(count * averageEntryBytes(segment) * ESTIMATE_MARGIN)
}

/** The inverse of estimateBytes(). Capped, because the segment's range comes from a header that may be wrong. */
function estimateEntries(segment: Segment, bytes: number): number {
  return Math.ceil((bytes * ESTIMATE_MARGIN) / Math.max(16, averageEntryBytes(segment)))
}

/** Number of leading entries that belong to complete batches. */
function countInCompleteBatches({ slots, count }: EntryPositions): number {
  let complete = count
  while (complete > 0 && (slots[complete - 1]! & ENDS_BATCH) === 0) complete--
  return complete
}

/** The next read size after a window without a complete entry. A short read means that the file was truncated. */
function grow(bytes: number, need: number, isShort: boolean, segment: Segment): number {
  if (isShort) throw new ScanFailure(segment, { kind: 'more', need })
  return Math.max(bytes, need)
}
