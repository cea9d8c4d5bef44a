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

/** How much longer each further window is, until they are as long as usual. */
const GROWTH = 4
/** Entries differ: what is read for some of them may be that much more than their share. */
const GUESS_MARGIN = 1.1

/** What a reader wants next: entries from `index` on, none behind `lastIndex`. */
export interface Wanted {
  segment: Segment
  index: number
  lastIndex: number
}

/** Where entries are read one by one: within a commit. */
interface RunStart {
  offset: number
  /** What must be read at least to come to the entry. */
  leastBytes: number
  /** Entries in front of it. */
  skip: number
  index: number
}

/** A window, and what is being found in it. */
interface Reading extends Wanted {
  window: Window
  /** How much of the file was asked for. */
  asked: number
  found: EntryPositions
  /** Index of the first entry found. */
  firstIndex: number
}

/**
 * Where a cursor has its entries from while it is behind: the files. It begins with a small window, so that who wants a few entries
 * pays for a few, and asks for more each time. Commits are checked as a whole, but for the one that the first entry lies in the middle
 * of: from there to its end, and in a short range throughout, entries are checked one by one, as `get` does.
 */
export class BlockSource {
  readonly #side: ReadSide
  readonly #reader: WindowReader
  /** The longest window, but for an entry or a batch that needs more. */
  readonly #windowBytes: number
  readonly #usualBytes: number
  #nextBytes: number
  #segment: Segment | undefined
  /** Where `#segment` is read on, if the last piece came from there: one of the two. */
  #scan: ScanState | undefined
  #run: RunStart | undefined
  /** How often the log was cut: a read that was under way meanwhile is stale. */
  #cuts = 0
  #isClosed = false

  constructor(side: ReadSide, { windowBytes, usualBytes }: { windowBytes: number; usualBytes: number }) {
    this.#side = side
    this.#reader = new WindowReader(side)
    this.#windowBytes = windowBytes
    this.#usualBytes = usualBytes
    this.#nextBytes = Math.min(sizes.firstWindowBytes, usualBytes)
  }

  /** Changes whenever what was read before is of no use any more. */
  get cuts(): number {
    return this.#cuts
  }

  /** The next entries, from `index` or before it on; undefined where they are not of use any more. */
  async next(wanted: Wanted): Promise<EntryBlock | undefined> {
    const cuts = this.#cuts
    const at = this.#scan ?? this.#run
    if (this.#segment !== wanted.segment || at === undefined || at.index > wanted.index) await this.#begin(wanted)
    let piece: EntryBlock | undefined
    if (this.#run !== undefined && cuts === this.#cuts) piece = await this.#byRun(this.#run, wanted)
    if (piece === undefined && this.#scan !== undefined && cuts === this.#cuts) piece = await this.#byScan(wanted)
    return cuts === this.#cuts ? piece : undefined
  }

  /** What comes behind the piece in hand is read while the reader works on it. */
  readAhead(lastIndex: number): void {
    if (this.#scan === undefined) return
    const { offset, index } = this.#scan
    const segment = this.#segment!
    const bytes = lastIndex < segment.lastIndex ? guessBytes(segment, lastIndex - index + 1) : this.#windowBytes
    this.#reader.readAhead(segment, offset, Math.min(bytes, this.#windowBytes))
  }

  /** The window in hand is done with. */
  drop(): void {
    this.#reader.drop()
  }

  /** What was read, and what is on its way, may be stale. */
  forget(): void {
    this.#cuts++
    this.restart()
  }

  /** The next entries are read from where they lie, not from where the last ones ended. */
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
      // Who reads on to the end is told of commits that do not follow on each other: entry by entry nobody would be.
      const scan = await tables.scanFrom(segment, index)
      if (cuts === this.#cuts) this.#scan = scan
    } else {
      const { offset, length, skip } = await tables.find(segment, index)
      if (cuts === this.#cuts) this.#run = { offset, leastBytes: length, skip, index }
    }
  }

  // ---- entry by entry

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

  /** Within a short range the frames of commits are passed, as between two gets. */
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

  /** Notes where it goes on: behind the last whole batch, or with the next commit, of which as much as the window holds is taken along. */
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
    // Within a commit only where nothing behind is wanted.
    if (stop === 'done' && run.lastIndex === reading.lastIndex) return { window, found, firstIndex }
    const { binding, maxEntryBytes, index } = run
    const limit = reading.segment.end.offset
    const offset = window.start + run.position
    this.#scan = startScan({ binding, maxEntryBytes, offset, limit, index, previousCrc: undefined })
    const mayGoOn = stop === 'commit' && index <= reading.lastIndex && offset < window.start + window.length
    if (mayGoOn) this.#scanWindow(this.#scan, reading)
    return { window, found, firstIndex }
  }

  /** The entry does not lie where it should, or is not whole: reading on from the start of its commit tells. */
  async #scanInstead({ index }: RunStart, { segment }: Wanted): Promise<void> {
    const cuts = this.#cuts
    this.#run = undefined
    this.#reader.forget()
    const scan = await this.#side.tables.scanFrom(segment, index)
    if (cuts === this.#cuts) this.#scan = scan
  }

  // ---- commit by commit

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
        const reason = `the content ends before entry ${wanted.index}, which is said to be there`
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
        // The batch at hand may still fit into a chunk: once more, with a longer window, up to all that it may have.
        bytes = Math.min(Math.max(bytes * GROWTH, length), this.#windowBytes)
        Object.assign(scan, before)
      } else if (stop.kind === 'more') bytes = grow(bytes, stop.need, window.length < asked, segment)
      bound = limit
      if (reading.found.count === 0) this.#assertMoves(scan, { offset, length: window.length }, bytes)
    }
    return undefined
  }

  /** Adds what the window holds from `scan` on to what was found. */
  #scanWindow(scan: ScanState, reading: Reading): ReturnType<ReadSide['state']['format']['scan']> {
    const { window, found, firstIndex, segment, lastIndex } = reading
    const stop = this.#side.state.format.scan(window, scan, found)
    if (stop.kind === 'bad' || stop.kind === 'unsupported') throw new ScanFailure(segment, stop)
    if (stop.kind === 'end') assertEndsAsNamed(segment, scan)
    // A batch that the window cuts in two is left for the next one, unless it fills this one alone.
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

  /** A read that found none moves on, or asks for more. */
  #assertMoves({ offset, limit, index }: ScanState, before: { offset: number; length: number }, bytes: number): void {
    if (offset !== before.offset || Math.min(bytes, limit - offset) > before.length) return
    const segment = this.#segment!.path
    throw invariantViolation(`A reader stands still at offset ${offset} of ${segment}.`, { index, segment, offset })
  }

  // ---- how much

  /** Behind the last entry wanted, as far as is known without reading. */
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

/** About how much so many entries of a segment take, with something to spare. */
function guessBytes({ end, contentStart, firstIndex }: Segment, count: number): number {
  const entryBytes = (end.offset - contentStart) / (end.lastIndex - firstIndex + 1)
  return sizes.overlapBytes + Math.ceil(count * entryBytes * GUESS_MARGIN)
}

/** How many of the entries found lie in batches that end among them. */
function batchesIn({ slots, count }: EntryPositions): number {
  let kept = count
  while (kept > 0 && (slots[kept - 1]! & ENDS_BATCH) === 0) kept--
  return kept
}

/** How much to read when a window held no whole entry. A file that gives less than is written in it has been cut. */
function grow(bytes: number, need: number, isShort: boolean, segment: Segment): number {
  if (isShort) throw new ScanFailure(segment, { kind: 'more', need })
  return Math.max(bytes, need)
}
