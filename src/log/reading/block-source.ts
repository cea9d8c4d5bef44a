import {
  ENDS_BATCH,
  EntryPositions,
  rewindToBatch,
  type ScanState,
  startScan,
  type Window,
} from '../../codec/bytes/memory.js'
import type { EntryRun } from '../../codec/record/format.js'
import { invariantViolation } from '../../core/errors.js'
import { sizes } from '../../core/tuning.js'
import type { Segment } from '../../segments/model/segment.js'
import { assertEndsAsNamed, ScanFailure, startSegmentScan } from '../../segments/reading/scan.js'
import { passEntries } from './entry-location.js'
import type { ReadSide } from './read-side.js'
import type { EntryBlock } from './tail-cache.js'
import { WindowReader } from './window-reader.js'

/** Factor by which each read grows until it reaches the target size. */
const GROWTH = 4
/** Headroom for size estimates, because entries vary in size. */
const GUESS_MARGIN = 1.1

/** The range that a cursor needs next, both ends inclusive. */
export interface Wanted {
  segment: Segment
  index: number
  lastIndex: number
}

/** Start of a run: consecutive entries that are verified one by one, beginning in the middle of a commit. */
interface RunStart {
  offset: number
  /** Minimum read size that reaches the entry. */
  leastBytes: number
  /** Number of entries between `offset` and the entry at `index`. */
  skip: number
  index: number
}

/** A window and the entries found in it so far. */
interface Reading extends Wanted {
  window: Window
  /** Bytes requested from the file. The window is shorter if the file ends early. */
  asked: number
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
  readonly #reader: WindowReader
  /** Maximum read size, unless a single entry or batch is larger. */
  readonly #windowBytes: number
  readonly #usualBytes: number
  #nextBytes: number
  #segment: Segment | undefined
  /** Where reading continues in `#segment`. At most one of `#scan` and `#run` is set. */
  #scan: ScanState | undefined
  #run: RunStart | undefined
  #cuts = 0
  #isClosed = false

  constructor(side: ReadSide, { windowBytes, usualBytes }: { windowBytes: number; usualBytes: number }) {
    this.#side = side
    this.#reader = new WindowReader(side)
    this.#windowBytes = windowBytes
    this.#usualBytes = usualBytes
    this.#nextBytes = Math.min(sizes.firstWindowBytes, usualBytes)
  }

  /** Incremented by `invalidate()`. A read that started in an earlier generation is stale. */
  get cuts(): number {
    return this.#cuts
  }

  /** Returns a block that starts at or before the requested index, or undefined if the read was invalidated. */
  async next(wanted: Wanted): Promise<EntryBlock | undefined> {
    const cuts = this.#cuts
    const at = this.#scan ?? this.#run
    if (this.#segment !== wanted.segment || at === undefined || at.index > wanted.index) await this.#begin(wanted)
    let piece: EntryBlock | undefined
    if (this.#run !== undefined && cuts === this.#cuts) piece = await this.#byRun(this.#run, wanted)
    if (piece === undefined && this.#scan !== undefined && cuts === this.#cuts) piece = await this.#byScan(wanted)
    return cuts === this.#cuts ? piece : undefined
  }

  /** Starts reading the next window while the caller processes the current one. */
  readAhead(lastIndex: number): void {
    if (this.#scan === undefined) return
    const { offset, index } = this.#scan
    const segment = this.#segment!
    const bytes = lastIndex < segment.lastIndex ? guessBytes(segment, lastIndex - index + 1) : this.#windowBytes
    this.#reader.readAhead(segment, offset, Math.min(bytes, this.#windowBytes))
  }

  /** Releases the current window. */
  drop(): void {
    this.#reader.drop()
  }

  /** Discards buffered and in-flight reads. */
  forget(): void {
    this.#cuts++
    this.restart()
  }

  /** Makes the next read look up its offset instead of continuing from the previous read. */
  restart(): void {
    this.#scan = this.#run = undefined
    this.#reader.forget()
  }

  close(): void {
    this.#isClosed = true
    this.forget()
  }

  async #begin({ segment, index, lastIndex }: Wanted): Promise<void> {
    const cuts = this.#cuts
    const { state, tables } = this.#side
    this.#segment = segment
    this.#scan = this.#run = undefined
    if (index === segment.firstIndex) this.#scan = startSegmentScan(state.format, segment)
    else if (lastIndex >= segment.lastIndex) {
      // Start at a commit boundary, because only a scan detects a break in the commit chain.
      const scan = await tables.scanFrom(segment, index)
      if (cuts === this.#cuts) this.#scan = scan
    } else {
      const { offset, length, skip } = await tables.find(segment, index)
      if (cuts === this.#cuts) this.#run = { offset, leastBytes: length, skip, index }
    }
  }

  // ---- runs

  async #byRun(start: RunStart, wanted: Wanted): Promise<EntryBlock | undefined> {
    const { format } = this.#side.state
    const { segment, lastIndex } = wanted
    const cuts = this.#cuts
    const bound = this.#boundOf(wanted)
    const isShort = bound - start.offset <= sizes.firstWindowBytes
    let bytes = Math.max(this.#grantNext(), start.leastBytes)
    while (!this.#isClosed) {
      const length = Math.min(bytes, bound - start.offset)
      const { window, asked } = await this.#reader.read(segment, { offset: start.offset, length })
      if (cuts !== this.#cuts) return undefined
      const found = new EntryPositions()
      const position = passEntries(format, segment, window, start.skip)
      if (position === undefined) break
      const run = this.#runFrom(position, start.index, { segment, lastIndex })
      const stop = this.#readRun(window, run, { found, isShort })
      const reading = { ...wanted, window, asked, found, firstIndex: start.index }
      if (stop === 'bad' || (stop === 'commit' && found.count === 0)) break
      if (stop === 'more' && batchesIn(found) === 0 && bytes < this.#windowBytes && length < bound - start.offset) {
        bytes = Math.max(run.position + run.need, Math.min(bytes * GROWTH, this.#windowBytes))
        continue
      }
      if (stop === 'more' && found.count === 0) {
        if (run.position + run.need > bound - start.offset || window.length < asked) break
        bytes = run.position + run.need
        continue
      }
      return this.#endRun(run, stop, reading)
    }
    if (!this.#isClosed) await this.#scanInstead(start, wanted)
    return undefined
  }

  #runFrom(position: number, index: number, { segment, lastIndex }: Pick<Wanted, 'segment' | 'lastIndex'>): EntryRun {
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
  #endRun(run: EntryRun, stop: 'done' | 'commit' | 'more', reading: Reading): EntryBlock {
    const { window, found, firstIndex } = reading
    this.#run = undefined
    if (stop === 'more') {
      const kept = batchesIn(found)
      const isCut = kept > 0 && kept < found.count
      const next = isCut ? found.slots[kept]! & ~ENDS_BATCH : run.position
      if (isCut) found.keep(kept)
      this.#run = { offset: window.start + next, leastBytes: 0, skip: 0, index: firstIndex + found.count }
      return { window, found, firstIndex }
    }
    // The run may have stopped in the middle of a commit, but nothing more is requested.
    if (stop === 'done' && run.lastIndex === reading.lastIndex) return { window, found, firstIndex }
    const { binding, maxEntryBytes, index } = run
    const limit = reading.segment.end.offset
    const offset = window.start + run.position
    this.#scan = startScan({ binding, maxEntryBytes, offset, limit, index, previousCrc: undefined })
    const mayGoOn = stop === 'commit' && index <= reading.lastIndex && offset < window.start + window.length
    if (mayGoOn) this.#scanWindow(this.#scan, reading)
    return { window, found, firstIndex }
  }

  /** The entry is corrupt or not at its indexed offset. A scan from a commit boundary determines which. */
  async #scanInstead({ index }: RunStart, { segment }: Wanted): Promise<void> {
    const cuts = this.#cuts
    this.#run = undefined
    this.#reader.forget()
    const scan = await this.#side.tables.scanFrom(segment, index)
    if (cuts === this.#cuts) this.#scan = scan
  }

  // ---- scans

  async #byScan(wanted: Wanted): Promise<EntryBlock | undefined> {
    const { segment } = wanted
    const cuts = this.#cuts
    const scan = this.#scan!
    const limit = segment.end.offset
    scan.limit = limit
    let bound = this.#boundOf(wanted)
    let bytes = this.#grantNext()
    while (!this.#isClosed) {
      const { offset } = scan
      if (offset >= limit) {
        const reason = `the data ends before entry ${wanted.index}`
        throw new ScanFailure(segment, { kind: 'bad', offset, reason, blank: false })
      }
      const length = Math.min(bytes, Math.max(bound, offset + 1) - offset, limit - offset)
      const { window, asked } = await this.#reader.read(segment, { offset, length })
      if (cuts !== this.#cuts) return undefined
      const reading = { ...wanted, window, asked, found: new EntryPositions(), firstIndex: scan.index }
      const before = { ...scan, batch: { ...scan.batch } }
      const stop = this.#scanWindow(scan, reading)
      if (reading.found.count > 0 && !this.#isCutBatch(scan, bytes, reading)) return reading
      if (reading.found.count > 0) {
        // The window ends inside its first batch. Retry with a larger one to deliver the batch as one chunk.
        bytes = Math.min(Math.max(bytes * GROWTH, length), this.#windowBytes)
        Object.assign(scan, before)
      } else if (stop.kind === 'more') bytes = grow(bytes, stop.need, window.length < asked, segment)
      bound = limit
      if (reading.found.count === 0) this.#assertMoves(scan, { offset, length: window.length }, bytes)
    }
    return undefined
  }

  /** Scans the rest of the window and appends the entry positions to `found`. */
  #scanWindow(scan: ScanState, reading: Reading): ReturnType<ReadSide['state']['format']['scan']> {
    const { window, found, firstIndex, segment, lastIndex } = reading
    const stop = this.#side.state.format.scan(window, scan, found)
    if (stop.kind === 'bad' || stop.kind === 'unsupported') throw new ScanFailure(segment, stop)
    if (stop.kind === 'end') assertEndsAsNamed(segment, scan)
    // Leave a partial batch for the next window, unless it is the only batch in this one.
    const isCut = stop.kind === 'more' && scan.remaining > 0 && scan.index <= lastIndex
    if (isCut && scan.batch.found > 0) rewindToBatch(scan, found)
    if (firstIndex + found.count !== scan.index) {
      const message = `A scan from entry ${firstIndex} to ${scan.index} found ${found.count} entries.`
      throw invariantViolation(message, { index: firstIndex, segment: segment.path, offset: window.start })
    }
    return stop
  }

  #isCutBatch(scan: ScanState, bytes: number, { found, lastIndex }: Reading): boolean {
    const isWhole = scan.remaining === 0 || scan.index > lastIndex || batchesIn(found) > 0
    return !isWhole && bytes < this.#windowBytes
  }

  /** Guards against an endless loop: a read that found no entry must advance or increase the read size. */
  #assertMoves({ offset, limit, index }: ScanState, before: { offset: number; length: number }, bytes: number): void {
    if (offset !== before.offset || Math.min(bytes, limit - offset) > before.length) return
    const segment = this.#segment!.path
    throw invariantViolation(`A cursor made no progress at offset ${offset} of ${segment}.`, { index, segment, offset })
  }

  // ---- read sizes

  /** An upper bound for the end offset of the requested range, computed without I/O. */
  #boundOf({ segment, lastIndex }: Wanted): number {
    const { end } = segment
    return lastIndex >= end.lastIndex ? end.offset : (this.#side.tables.boundOf(segment, lastIndex) ?? end.offset)
  }

  #grantNext(): number {
    const bytes = this.#nextBytes
    this.#nextBytes = Math.min(bytes * GROWTH, this.#usualBytes)
    return this.#reader.grant(bytes)
  }
}

/** Estimates the size of `count` entries from the segment's average entry size. */
function guessBytes({ end, contentStart, firstIndex }: Segment, count: number): number {
  const entryBytes = (end.offset - contentStart) / (end.lastIndex - firstIndex + 1)
  return sizes.overlapBytes + Math.ceil(count * entryBytes * GUESS_MARGIN)
}

/** Number of leading entries that belong to complete batches. */
function batchesIn({ slots, count }: EntryPositions): number {
  let kept = count
  while (kept > 0 && (slots[kept - 1]! & ENDS_BATCH) === 0) kept--
  return kept
}

/** The next read size after a window without a complete entry. A short read means that the file was truncated. */
function grow(bytes: number, need: number, isShort: boolean, segment: Segment): number {
  if (isShort) throw new ScanFailure(segment, { kind: 'more', need })
  return Math.max(bytes, need)
}
