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

/** What readers must know of the log they read; the writer and the follower each have theirs. */
export interface ReadableState extends Marks {
  readonly directory: string
  readonly format: Format
  /** The chain, oldest first. */
  readonly segments: readonly Segment[]
  /**
   * What a follower does before it believes an error of reading a segment: looks whether the writer has removed it meanwhile, and lets
   * it be read anew. Resolves with whether to read again.
   */
  recheck?(error: unknown, segment: Segment, attempt: number): Promise<boolean>
  /** A sealed segment has no index that is of use: where its entries lie was found by reading it. */
  onRead?(segment: Segment, places: SparseIndex): void
}

/** The last commits get this part of a cache that is too small for them and the tables. */
const RECENT_SHARE = 1 / 4

/** A cursor that follows the log. */
interface LiveCursor {
  /** What it hands out next. */
  readonly nextIndex: number
  /** It has read everything and waits for more. */
  readonly isAtEnd: boolean
}

/** Reading by index and by position: what `get` and all cursors of a log share. */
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
  /** Cursors that follow the log and would read the next commit from memory. */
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

  /** Calls back once at the next change of the log; returns a function that takes the wish back. */
  onceChanged(callback: () => void): () => void {
    this.#waiters.add(callback)
    return () => this.#waiters.delete(callback)
  }

  /** Wakes everybody who waits for a change. */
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

  /** From now on the segment is read around the page cache where that can be had. */
  readDirectly(segment: Segment): void {
    this.#files.readDirectly(segment)
  }

  close(): void {
    this.#files.close()
    this.slices.clear()
    if (this.liveCursors.size === 0) this.recent.clear()
    this.changed()
  }

  /** A cursor that followed the log is done. */
  leaveLive(cursor: LiveCursor): void {
    this.liveCursors.delete(cursor)
    if (this.liveCursors.size > 0) return
    this.slices.clear()
    if (this.state.isClosed) this.recent.clear()
  }

  /**
   * A commit counts: it is kept for those who follow. What all of them have read by now goes at once, so that its memory is free again
   * while it is young. What those who wait at the end have yet to read stays, also where many commits count at the same moment.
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

  /** Throws what reading `index` gets when there is no such entry (yet, or any more). */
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

  /** As `get` of each, in this order; those that lie near each other are read together. Rejects as the first `get` that does. */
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

  /** Where an entry lies, if that is known without reading, and it has to be read from its file. */
  #placeOf(index: number): { segment: Segment; place: EntryLocation } | undefined {
    const segment = this.recent.find(index) === undefined ? findSegment(this.state.segments, index) : undefined
    const place = segment && this.tables.place(segment, index)
    return place && { segment: segment!, place }
  }

  /** What is not found, for whatever reason, is undefined: reading it alone tells why. */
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
   * The entry out of the last commits, as long as they are kept in memory for somebody who follows the log. Those who follow have views
   * of that memory: what one of them has changed is read from its file instead.
   */
  #getRecent(index: number): Entry<Buffer> | undefined {
    const piece = this.recent.find(index)
    if (piece === undefined) return undefined
    const slot = piece.found.slots[index - piece.firstIndex]!
    const entry = isAttached(piece) ? this.state.format.readEntry(piece.window, slot & POSITION_MASK, index) : undefined
    if (entry === undefined) this.recent.clear()
    return entry && withOwnData(entry)
  }

  /** The commit in memory that holds `index`. Of a reader that is new to it every entry is checked which it may be given, up to `lastIndex`. */
  findRecent(index: number, isNew: boolean, lastIndex: number): EntryBlock | undefined {
    const piece = this.recent.find(index)
    if (piece === undefined || !isNew) return piece
    // Nor is it given what others were handed and may have changed, where that does not lie in the piece itself.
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

  /** Term of an accepted entry, which `pending` holds until it is committed; 0 of one that is not there. */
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

  /** What an error met while reading `index` means to the reader. */
  explain(error: unknown, segment: Segment, index: number): unknown {
    const { firstIndex, committedIndex } = this.state
    if (error instanceof ScanFailure) return unreadable(error, index)
    if (error instanceof WalError) return error
    if (index < firstIndex) return truncatedBefore(index, firstIndex)
    if (index > committedIndex) return this.state.failure ?? truncatedAfter(index, committedIndex)
    // Of a follower that could not look again: the writer has removed it.
    if (isMissing(error) && this.state.recheck !== undefined) return truncatedBefore(index, segment.lastIndex + 1)
    return isMissing(error) ? segmentDeleted(segment, error) : ioError('reading', segment.path, error)
  }

  /** The entry, if what was read leads to it; where it does not, reading all of the segment tells why. */
  #ownAt(segment: Segment, index: number, { offset, skip }: EntryLocation, window: Window): Entry<Buffer> | undefined {
    const { format } = this.state
    const position = passEntries(format, segment, window, skip, offset - window.start)
    const entry = position === undefined ? undefined : format.readEntry(window, position, index)
    return entry && withOwnData(entry)
  }

  /** The entry that lies in the window, with data of its own. */
  #own(segment: Segment, index: number, window: Window): Entry<Buffer> {
    const entry = this.state.format.readEntry(window, 0, index)
    if (entry === undefined) {
      throw corruptionAt(segment, { index, offset: window.start, reason: `entry ${index} does not match its checksum` })
    }
    return withOwnData(entry)
  }
}

/** False once its memory was transferred to another thread. */
function isAttached({ window }: EntryBlock): boolean {
  return window.bytes.length >= window.length
}

/** Reads into the memory that all blocking gets share. */
function readSync(file: File, place: WindowRequest): Window {
  const window = syncScratch.open(place)
  window.length = readFullySync(file, window.bytes, window.length, window.start)
  return window
}
