import { POSITION_MASK, type Window } from '../../codec/bytes/memory.js'
import type { SparseIndex } from '../../codec/metadata/segment-index.js'
import type { Format } from '../../codec/record/format.js'
import { WalError } from '../../core/errors.js'
import { DEFAULT_READ_CACHE_BYTES } from '../../core/options.js'
import { sizes } from '../../core/tuning.js'
import type { Entry } from '../../core/types.js'
import { isMissing } from '../../file-system/errno.js'
import { ioError } from '../../file-system/io-error.js'
import { readFully, readFullySync } from '../../file-system/transfer.js'
import type { File, FileSystem } from '../../file-system/types.js'
import { findGap, findSegment, type Segment } from '../../segments/model/segment.js'
import { ScanFailure } from '../../segments/reading/scan.js'
import { readWindow, type WindowRequest } from '../../segments/reading/window.js'
import type { PendingCommit } from '../writing/pending-commit.js'
import { type EntryLocation, passEntries } from './entry-location.js'
import {
  assertReadable,
  corruptionAt,
  inNoSegment,
  leftOutByRepair,
  type Marks,
  segmentDeleted,
  truncatedAfter,
  truncatedBefore,
  unreadable,
} from './errors.js'
import { OffsetTables } from './offset-tables.js'
import { keepInThread, withOwnData } from './own-data.js'
import { type CoalescedRead, coalesceReads } from './read-coalescing.js'
import { ReaderScheduler } from './reader-scheduler.js'
import { Scratch, syncScratch } from './scratch.js'
import { SegmentFiles } from './segment-files.js'
import { Slices } from './slices.js'
import { blockOf, type EntryBlock, lastIndexOf, TailCache } from './tail-cache.js'
import { WindowBudget } from './window-budget.js'

/** The log state that readers depend on. Implemented by the writer and by followers. */
export interface ReadableState extends Marks {
  readonly directory: string
  readonly format: Format
  /** Oldest first. */
  readonly segments: readonly Segment[]
  /**
   * Followers only. Checks whether a read error may be due to a concurrent change by the writer. Resolves to true if
   * the read should be retried.
   */
  recheck?(error: unknown, segment: Segment, attempt: number): Promise<boolean>
  /** Called after a sealed segment was scanned because its index file is missing or invalid. */
  onRead?(segment: Segment, places: SparseIndex): void
}

/** Maximum share of the read cache that the tail cache may use. Offset tables get the rest. */
const RECENT_SHARE = 1 / 4

/** A cursor that tails the log. */
interface LiveCursor {
  readonly nextIndex: number
  /** Whether it is waiting for new entries. */
  readonly isAtEnd: boolean
}

/** Serves reads by index and owns what all cursors of a log share: open files, offset tables and the tail cache. */
export class ReadSide {
  readonly state: ReadableState
  readonly recent: TailCache
  readonly slices: Slices
  readonly turns = new ReaderScheduler()
  readonly tables: OffsetTables
  readonly #files: SegmentFiles
  readonly #waiters = new Set<() => void>()
  readonly #scratches: Scratch[] = []
  readonly windows = new WindowBudget()
  readonly liveCursors = new Set<LiveCursor>()

  constructor(fs: FileSystem, state: ReadableState, cacheBytes: number = DEFAULT_READ_CACHE_BYTES) {
    this.state = state
    const recentBytes = Math.min(sizes.recentBytes, cacheBytes * RECENT_SHARE)
    this.recent = new TailCache(recentBytes)
    this.slices = new Slices(state.format)
    this.#files = new SegmentFiles(fs)
    this.tables = new OffsetTables({
      fs,
      files: this.#files,
      format: state.format,
      maxBytes: cacheBytes - recentBytes,
      onRead: (segment, places) => state.onRead?.(segment, places),
    })
  }

  /** Calls `callback` once, on the next change of the log. Returns a function that unsubscribes. */
  onceChanged(callback: () => void): () => void {
    this.#waiters.add(callback)
    return () => this.#waiters.delete(callback)
  }

  /** Runs the `onceChanged()` callbacks. */
  changed(): void {
    if (this.#waiters.size === 0) return
    const waiting = [...this.#waiters]
    this.#waiters.clear()
    for (const wake of waiting) wake()
  }

  forget(segments: readonly Segment[]): void {
    for (const segment of segments) {
      this.#files.forget(segment)
      this.tables.forget(segment)
    }
  }

  /** Switches the segment to direct I/O, if available. */
  readDirectly(segment: Segment): void {
    this.#files.readDirectly(segment)
  }

  close(): void {
    this.#files.close()
    this.slices.clear()
    if (this.liveCursors.size === 0) this.recent.clear()
    this.changed()
  }

  leaveLive(cursor: LiveCursor): void {
    this.liveCursors.delete(cursor)
    if (this.liveCursors.size > 0) return
    this.slices.clear()
    if (this.state.isClosed) this.recent.clear()
  }

  /**
   * Adds a commit to the tail cache. Commits that every live cursor has read are evicted at once, so that a minor GC
   * can free them. Commits that a waiting cursor is about to read stay even if the cache is over its limit.
   */
  keep(commit: PendingCommit, start: number, length: number): void {
    if (this.liveCursors.size === 0) return
    let unread = Infinity
    let awaited = Infinity
    for (const { nextIndex, isAtEnd } of this.liveCursors) {
      if (nextIndex < unread) unread = nextIndex
      if (isAtEnd && nextIndex < awaited) awaited = nextIndex
    }
    this.recent.dropBelow(unread)
    this.recent.add(blockOf(commit, start, length), awaited)
  }

  assertReadable(index: number): void {
    assertReadable(index, this.state)
  }

  async get(index: number, attempt = 1): Promise<Entry<Buffer>> {
    this.assertReadable(index)
    const recent = this.#getRecent(index)
    if (recent !== undefined) return recent
    const segment = this.segmentOf(index)
    const scratch = this.#scratches.pop() ?? new Scratch()
    try {
      const place = await this.tables.find(segment, index)
      const found = this.#ownAt(segment, index, place, await this.#read(segment, place, scratch))
      if (found !== undefined) return found
      const exact = await this.tables.rebuild(segment, index)
      return this.#own(segment, index, await this.#read(segment, exact, scratch))
    } catch (error) {
      if (await this.state.recheck?.(error, segment, attempt)) return this.get(index, attempt + 1)
      throw this.explain(error, segment, index)
    } finally {
      if (this.#scratches.length < sizes.maxScratches) this.#scratches.push(scratch)
    }
  }

  /** Returns the entries in the requested order, coalescing nearby reads. Rejects if any read fails. */
  async getAll(indexes: readonly number[]): Promise<Entry<Buffer>[]> {
    for (const index of indexes) this.assertReadable(index)
    const entries = new Array<Entry<Buffer>>(indexes.length)
    const { alone, groups } = coalesceReads(indexes, index => this.#placeOf(index))
    const getInto = async ({ index, at }: { index: number; at: number }) => {
      entries[at] = await this.get(index)
    }
    const readInto = async (group: CoalescedRead) => {
      const found = await this.#readTogether(group)
      for (const [i, { index, at }] of group.asked.entries()) entries[at] = found[i] ?? (await this.get(index))
    }
    await Promise.all([...groups.map(readInto), ...alone.map(getInto)])
    return entries
  }

  /** Returns undefined if the entry is in the tail cache or cannot be located without I/O. */
  #placeOf(index: number): { segment: Segment; place: EntryLocation } | undefined {
    const segment = this.recent.find(index) === undefined ? findSegment(this.state.segments, index) : undefined
    const place = segment && this.tables.place(segment, index)
    return place && { segment: segment!, place }
  }

  /** Omits entries that cannot be read. The caller retries them individually to get a precise error. */
  async #readTogether({ segment, asked, ...run }: CoalescedRead): Promise<(Entry<Buffer> | undefined)[]> {
    const scratch = this.#scratches.pop() ?? new Scratch()
    try {
      const window = await this.#read(segment, run, scratch)
      return asked.map(({ index, place }) => this.#ownAt(segment, index, place, window))
    } catch {
      return []
    } finally {
      if (this.#scratches.length < sizes.maxScratches) this.#scratches.push(scratch)
    }
  }

  async #read(segment: Segment, place: WindowRequest, scratch: Scratch): Promise<Window> {
    const window = scratch.open(place)
    await this.#files.using(segment, async file => {
      window.length = await readFully(file, window.bytes, window.length, window.start)
    })
    return window
  }

  getSync(index: number): Entry<Buffer> {
    this.assertReadable(index)
    const recent = this.#getRecent(index)
    if (recent !== undefined) return recent
    const segment = this.segmentOf(index)
    try {
      return this.#files.usingSync(segment, file => {
        const place = this.tables.findSync(file, segment, index)
        const found = this.#ownAt(segment, index, place, readSync(file, place))
        if (found !== undefined) return found
        return this.#own(segment, index, readSync(file, this.tables.rebuildSync(file, segment, index)))
      })
    } catch (error) {
      throw this.explain(error, segment, index)
    }
  }

  /**
   * Reads an entry from the tail cache. Live cursors receive views of that memory and could have modified it, so the
   * checksum is verified and a mismatch clears the cache.
   */
  #getRecent(index: number): Entry<Buffer> | undefined {
    const piece = this.recent.find(index)
    if (piece === undefined) return undefined
    const slot = piece.found.slots[index - piece.firstIndex]!
    const entry = isAttached(piece) ? this.state.format.readEntry(piece.window, slot & POSITION_MASK, index) : undefined
    if (entry === undefined) this.recent.clear()
    return entry && withOwnData(entry)
  }

  /**
   * Returns the cached commit that contains `index`. For a new cursor, first verifies its entries up to `lastIndex`.
   */
  findRecent(index: number, isNew: boolean, lastIndex: number): EntryBlock | undefined {
    const piece = this.recent.find(index)
    if (piece === undefined || !isNew) return piece
    // Cached entry objects may have payloads outside the block, which the check below does not cover.
    this.slices.clear()
    if (this.#isIntact(piece, index, lastIndex)) return piece
    this.recent.clear()
    return undefined
  }

  #isIntact(piece: EntryBlock, from: number, to: number): boolean {
    if (!isAttached(piece)) return false
    const { window, found, firstIndex } = piece
    const last = Math.min(to, lastIndexOf(piece))
    for (let index = from; index <= last; index++) {
      const position = found.slots[index - firstIndex]! & POSITION_MASK
      if (this.state.format.readEntry(window, position, index) === undefined) return false
    }
    return true
  }

  /** The term of an entry, or 0 if it was deleted. `pending` is its commit if that is not yet written. */
  termOf(index: number, pending: PendingCommit | undefined): number {
    if (index < this.state.firstIndex) return 0
    return pending === undefined ? this.getSync(index).term : pending.termOf(index, this.state.format)
  }

  segmentOf(index: number): Segment {
    const segment = findSegment(this.state.segments, index)
    if (segment !== undefined) return segment
    const gap = findGap(this.state.segments, index)
    if (gap === undefined) throw inNoSegment(this.state.directory, index)
    throw leftOutByRepair(index, gap)
  }

  async readWindow(segment: Segment, request: WindowRequest): Promise<EntryBlock['window']> {
    const window = await this.#files.using(segment, file => readWindow(file, request))
    keepInThread(window.bytes)
    return window
  }

  /** Converts an error from reading `index` into a public error. */
  explain(error: unknown, segment: Segment, index: number): unknown {
    const { firstIndex, committedIndex } = this.state
    if (error instanceof ScanFailure) return unreadable(error, index)
    if (error instanceof WalError) return error
    if (index < firstIndex) return truncatedBefore(index, firstIndex)
    if (index > committedIndex) return this.state.failure ?? truncatedAfter(index, committedIndex)
    // For a follower, a missing file means that the writer deleted the segment.
    if (isMissing(error) && this.state.recheck !== undefined) return truncatedBefore(index, segment.lastIndex + 1)
    return isMissing(error) ? segmentDeleted(segment, error) : ioError('reading', segment.path, error)
  }

  /** Returns a copy of the entry, or undefined if it is corrupt or not at this location. */
  #ownAt(segment: Segment, index: number, { offset, skip }: EntryLocation, window: Window): Entry<Buffer> | undefined {
    const { format } = this.state
    const position = passEntries(format, segment, window, skip, offset - window.start)
    const entry = position === undefined ? undefined : format.readEntry(window, position, index)
    return entry && withOwnData(entry)
  }

  /** Returns a copy of the entry at the start of the window, or throws `WAL_CORRUPT`. */
  #own(segment: Segment, index: number, window: Window): Entry<Buffer> {
    const entry = this.state.format.readEntry(window, 0, index)
    if (entry === undefined) {
      throw corruptionAt(segment, { index, offset: window.start, reason: `checksum mismatch in entry ${index}` })
    }
    return withOwnData(entry)
  }
}

/** False if the block's memory was transferred to another thread. */
function isAttached({ window }: EntryBlock): boolean {
  return window.bytes.length >= window.length
}

/** The result is valid until the next synchronous read. */
function readSync(file: File, place: WindowRequest): Window {
  const window = syncScratch.open(place)
  window.length = readFullySync(file, window.bytes, window.length, window.start)
  return window
}
