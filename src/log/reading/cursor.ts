import { ENDS_BATCH } from '../../codec/bytes/memory.js'
import type { Decoder } from '../../codec/encodings/encoding.js'
import type { CursorOptions, LogCursor } from '../../core/backend.js'
import { invariantViolation, logClosed, WalError } from '../../core/errors.js'
import { sizes } from '../../core/tuning.js'
import type { Chunk, Entry } from '../../core/types.js'
import { findGap } from '../../segments/model/segment.js'
import { asChunk } from './as-chunk.js'
import { BlockSource } from './block-source.js'
import { CatchUp } from './catch-up.js'
import { deliveredEntriesTruncated, truncatedBefore } from './errors.js'
import { prepare } from './prepare.js'
import type { ReadSide } from './read-side.js'
import type { ScheduledReader } from './reader-scheduler.js'
import { findTime, type StartLocation, type TimeSought } from './seek.js'
import type { SliceLimits, SliceRange } from './slices.js'
import { type EntryBlock, lastIndexOf } from './tail-cache.js'

/** No chunk is ready: the cursor is waiting for a read or for the log to change. */
const LATER = Symbol('later')

/**
 * Forward cursor over a file log. It reads segment files while it lags and the tail cache once it has caught up. Its
 * position is an index, so buffered data can be discarded at any time. `next()` only queues the cursor in the
 * ReaderScheduler, which then calls `run()`.
 */
export class FileCursor<T> implements LogCursor<T>, ScheduledReader {
  readonly #side: ReadSide
  readonly #options: CursorOptions<T>
  readonly #decode: CursorStart<T>['decode']
  readonly #onClose: (cursor: FileCursor<T>) => void
  readonly #limits: SliceLimits
  /** Last index to deliver. */
  readonly #to: number
  #next: number
  /** See `StartLocation.floating`. */
  #floating: boolean
  /** Set until a `{ timestamp }` start is resolved to an index. */
  #seek: TimeSought | undefined
  #piece: EntryBlock | undefined
  readonly #source: BlockSource
  /** Set after the first chunk or wait. Until then, entries from the tail cache are verified again. */
  #isUnderWay = false
  /** Next slot to deliver from `#block`. */
  #slot = 0
  /** Number of slots in `#block` that belong to the log. Truncated entries remain in the file and may follow them. */
  #usable = 0
  readonly #catchUp: CatchUp<T>
  #isAtEnd = false
  #closed = false
  /** Once set, every `next()` rejects with it. */
  #error: unknown
  #hasError = false
  /** Set while a `next()` call is pending. */
  #resolve: ((chunk: Chunk<T> | undefined) => void) | undefined
  #reject: ((error: unknown) => void) | undefined
  #forgetWaiting: (() => void) | undefined
  /** Consecutive failed reads. */
  #attempts = 0

  constructor(side: ReadSide, options: CursorOptions<T>, start: CursorStart<T>) {
    this.#side = side
    this.#options = options
    this.#catchUp = new CatchUp(options)
    this.#decode = start.decode
    this.#limits = { maxBytes: options.chunkMaxBytes, maxEntries: options.chunkMaxEntries }
    this.#onClose = start.onClose
    this.#next = start.index
    this.#floating = start.floating
    this.#seek = start.seek
    const last = options.to ?? Infinity
    // A window must hold the largest batch that fits in a chunk, plus its commit header.
    const ownBytes = options.chunkMaxBytes ?? (options.live ? sizes.windowBytes : 0)
    const windowBytes = Math.max(sizes.windowBytes, ownBytes + side.state.format.commitPrefixBytes)
    const usualBytes = options.live ? Math.min(sizes.liveWindowBytes, windowBytes) : windowBytes
    this.#source = new BlockSource(side, { windowBytes, usualBytes })
    this.#to = options.live ? last : Math.min(last, start.committedIndex)
    if (options.live) side.liveCursors.add(this)
  }

  get nextIndex(): number {
    return this.#floating ? Math.max(this.#next, this.#side.state.firstIndex) : this.#next
  }

  get caughtUp(): boolean {
    return this.#catchUp.isCaughtUp
  }

  /** Whether the cursor is waiting for new entries. */
  get isAtEnd(): boolean {
    return this.#isAtEnd
  }

  next(): Promise<Chunk<T> | undefined> {
    this.#side.turns.ask(this)
    return new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  takeTurn(): void {
    if (this.#resolve === undefined) return
    this.#forgetWaiting?.()
    this.#forgetWaiting = undefined
    this.#isAtEnd = false
    try {
      const chunk = this.#advance()
      if (chunk === LATER) return
      const resolve = this.#resolve
      this.#resolve = this.#reject = undefined
      resolve(chunk)
    } catch (error) {
      this.#fail(error)
    }
  }

  close(reason?: unknown): void {
    if (this.#closed) return
    if (reason !== undefined) {
      this.#error = reason
      this.#hasError = true
    }
    this.#release()
  }

  /**
   * Handles `truncateAfter()` or `reset()`. The log now ends at `index`, and `kept` is the last surviving entry (0
   * after a reset). The cursor fails if it has already delivered a removed entry.
   */
  takenBack(index: number, kept: number): void {
    if (this.#closed) return
    this.forgetRead()
    this.#catchUp.takenBack(index)
    if (this.#seek !== undefined) this.#seek.upTo = Math.min(this.#seek.upTo, index)
    if (this.#floating) {
      this.#next = Math.min(this.#next, index + 1)
      return
    }
    const lastIndex = this.#options.onTakenBack?.(kept, this.#next) ?? this.#next - 1
    if (lastIndex <= index) {
      this.#next = Math.min(this.#next, lastIndex + 1)
      return
    }
    const error = deliveredEntriesTruncated(index, lastIndex)
    this.#finish(error)
    this.#options.onLost?.(error)
  }

  /** Discards buffered entries, whose indexes may have been truncated and reused. */
  forgetRead(): void {
    this.#piece = undefined
    this.#source.forget()
  }

  #advance(): Chunk<T> | undefined | typeof LATER {
    for (;;) {
      if (this.#hasError) throw this.#error
      if (this.#closed) return undefined
      const marker = this.#catchUp.takeMarker()
      if (marker !== undefined) return marker
      if (this.#seek !== undefined) return this.#afterwards(this.#find(this.#seek))
      if (this.#side.state.isClosed && !this.#options.live && this.#next <= this.#to) this.#failByClose()
      const ready = this.#fromPiece()
      if (ready !== undefined) return ready
      if (this.#next > this.#to) return this.#end()
      this.#settleStart()
      const { state } = this.#side
      if (this.#next <= state.committedIndex) {
        if (this.#takeRecent()) continue
        // After close only the tail cache is readable, which lets a caught-up cursor finish.
        return state.isClosed ? this.#end() : this.#afterwards(this.#load())
      }
      if (state.failure !== undefined) throw state.failure
      if (state.isClosed || !this.#options.live) return this.#end()
      this.#catchUp.reached(this.#next - 1)
      if (this.#catchUp.hasMarker) continue
      // The onCaughtUp callback may have appended to the log or closed it.
      if (!this.#closed && this.#next > state.committedIndex && !state.isClosed && state.failure === undefined)
        return this.#waitForMore()
    }
  }

  /** Schedules the cursor again when `work` completes. */
  #afterwards(work: Promise<void>): typeof LATER {
    work.then(
      () => this.#side.turns.ask(this),
      error => this.#fail(error),
    )
    return LATER
  }

  #waitForMore(): typeof LATER {
    this.#isAtEnd = this.#isUnderWay = true
    this.#forgetWaiting = this.#side.onceChanged(this.#onChange)
    return LATER
  }

  readonly #onChange = () => {
    this.#forgetWaiting = undefined
    this.#side.turns.ask(this)
  }

  /** If the next entry was deleted, moves a floating cursor to the first index and fails any other. */
  #settleStart(): void {
    const { firstIndex } = this.#side.state
    if (this.#next >= firstIndex) return
    if (!this.#floating) throw truncatedBefore(this.#next, firstIndex)
    this.#next = firstIndex
  }

  #end(): undefined {
    if (this.#options.live) this.#catchUp.reached(this.#next - 1)
    this.#release()
    return undefined
  }

  #failByClose(): never {
    throw logClosed(this.#side.state.directory, `The reader had not reached entry ${this.#to}.`)
  }

  // ---- delivering chunks

  /** Returns the next chunk of the current block, or undefined if the block is exhausted. */
  #fromPiece(): Chunk<T> | undefined {
    const piece = this.#piece
    if (piece === undefined) return undefined
    const available = Math.min(
      this.#usable,
      this.#to - piece.firstIndex + 1,
      this.#side.state.committedIndex - piece.firstIndex + 1,
    )
    if (this.#slot >= available) {
      this.#piece = undefined
      this.#source.drop()
      return undefined
    }
    const chunk = this.#cut(piece, { from: this.#slot, available, ...this.#limits })
    this.#assertGoesOn(chunk)
    if (this.#options.onBatchEnd !== undefined) tellBatchEnds(piece, chunk, this.#options.onBatchEnd)
    this.#next = chunk.lastIndex + 1
    this.#slot = this.#next - piece.firstIndex
    this.#floating = false
    this.#readAhead(piece)
    if (this.#next > this.#side.state.committedIndex) this.#catchUp.reached(this.#next - 1)
    return chunk
  }

  /** A chunk must start at the cursor position, cover at least one entry and contain only committed entries. */
  #assertGoesOn({ firstIndex, lastIndex }: Chunk<T>): void {
    const { committedIndex } = this.#side.state
    if (firstIndex === this.#next && lastIndex >= firstIndex && lastIndex <= committedIndex) return
    const message = `A cursor at entry ${this.#next} of ${committedIndex} was about to deliver entries ${firstIndex} to ${lastIndex}.`
    throw invariantViolation(message, { index: this.#next, firstIndex, lastIndex })
  }

  #cut(piece: EntryBlock, range: SliceRange): Chunk<T> {
    const { slices, liveCursors } = this.#side
    const { filter, filterMetadata, copy, live, mayShare } = this.#options
    const firstIndex = piece.firstIndex + range.from
    if (this.#decode !== undefined || filter !== undefined || filterMetadata !== undefined || copy) {
      const stored = slices.own(piece, range, live && liveCursors.size > 1)
      const { entries, lastIndex } = prepare<T>(stored, this.#options, this.#decode)
      return asChunk(entries, firstIndex, lastIndex)
    }
    const entries =
      live && mayShare?.() ? slices.shared(piece, range) : slices.own(piece, range, live && liveCursors.size > 1)
    return asChunk(entries as unknown as Entry<T>[], firstIndex, firstIndex + entries.length - 1)
  }

  // ---- loading blocks

  /** Reads the next block. The entry at the cursor position must be committed. */
  async #load(): Promise<void> {
    this.#catchUp.fellBehind(this.#next - 1)
    if (this.#options.skipGaps && this.#skipGap()) return
    const segment = this.#side.segmentOf(this.#next)
    const { cuts } = this.#source
    try {
      const piece = await this.#source.next({ segment, index: this.#next, lastIndex: this.#to })
      this.#attempts = 0
      if (piece !== undefined && !this.#closed) this.#take(piece, segment.lastIndex)
    } catch (error) {
      this.#source.restart()
      // Retry if a concurrent truncation or deletion explains the error.
      if (cuts !== this.#source.cuts || (await this.#side.state.recheck?.(error, segment, ++this.#attempts))) return
      throw this.#side.explain(error, segment, this.#next)
    }
  }

  #skipGap(): boolean {
    const gap = findGap(this.#side.state.segments, this.#next)
    if (gap !== undefined) this.#next = gap.lastIndex + 1
    return gap !== undefined
  }

  #takeRecent(): boolean {
    const recent = this.#side.findRecent(this.#next, !this.#isUnderWay, this.#to)
    if (recent === undefined) return false
    this.#source.restart()
    this.#take(recent, lastIndexOf(recent))
    return true
  }

  /** Read-ahead starts with the second chunk, because many callers stop after the first. */
  #readAhead(piece: EntryBlock): void {
    if (!this.#isUnderWay) this.#isUnderWay = true
    else if (!this.#options.live && lastIndexOf(piece) < this.#to) this.#source.readAhead(this.#to)
  }

  /** Entries of the block after `lastIndex` are ignored. */
  #take(piece: EntryBlock, lastIndex: number): void {
    if (lastIndexOf(piece) < this.#next) return
    this.#assertHolds(piece)
    const last = Math.min(lastIndexOf(piece), lastIndex, this.#side.state.committedIndex)
    this.#piece = piece
    this.#usable = last - piece.firstIndex + 1
    this.#slot = Math.max(0, this.#next - piece.firstIndex)
  }

  /** A block that starts after the cursor position would silently skip entries. */
  #assertHolds({ firstIndex }: EntryBlock): void {
    if (firstIndex <= this.#next) return
    const range = { index: this.#next, firstIndex: this.#next, lastIndex: firstIndex - 1 }
    throw invariantViolation(`A cursor at entry ${this.#next} received a block that starts at ${firstIndex}.`, range)
  }

  // ---- seeking by timestamp

  async #find(seek: TimeSought): Promise<void> {
    const { cuts } = this.#source
    try {
      const index = await findTime(this.#side.state, seek, (from, to) => this.#within(from, to))
      // A truncation during the search lowers `upTo`.
      this.#next = Math.min(index ?? Infinity, seek.upTo + 1)
      this.#seek = undefined
    } catch (error) {
      const isGone = error instanceof WalError && error.code === 'WAL_TRUNCATED'
      const wasClosed = this.#side.state.isClosed && this.#options.live
      if (wasClosed) this.#release()
      else if (!isGone && cuts === this.#source.cuts) throw error
    }
  }

  /** Opens a temporary cursor that does not decode payloads. */
  #within(from: number, to: number): FileCursor<Buffer> {
    const start = {
      index: from,
      floating: true,
      seek: undefined,
      committedIndex: to,
      decode: undefined,
      onClose: () => undefined,
    }
    return new FileCursor<Buffer>(this.#side, { live: false, to }, start)
  }

  // ---- closing

  #finish(error: unknown): void {
    this.#error = error
    this.#hasError = true
    this.#release()
  }

  #fail(error: unknown): void {
    this.#finish(error)
    const reject = this.#reject
    this.#resolve = this.#reject = undefined
    reject?.(error)
  }

  #release(): void {
    if (this.#closed) return
    this.#closed = true
    this.#piece = undefined
    this.#source.close()
    if (this.#options.live) this.#side.leaveLive(this)
    this.#onClose(this)
    // Settle a `next()` call that is waiting for new entries.
    if (this.#forgetWaiting !== undefined) this.#side.turns.ask(this)
  }
}

export interface CursorStart<T> extends StartLocation {
  committedIndex: number
  /** Undefined if payloads are delivered as bytes. */
  decode: Decoder<T> | undefined
  onClose: (cursor: FileCursor<T>) => void
}

function tellBatchEnds(
  { found, firstIndex }: EntryBlock,
  chunk: Pick<Chunk<unknown>, 'firstIndex' | 'lastIndex'>,
  tell: (index: number) => void,
): void {
  for (let index = chunk.firstIndex; index <= chunk.lastIndex; index++)
    if ((found.slots[index - firstIndex]! & ENDS_BATCH) !== 0) tell(index)
}
