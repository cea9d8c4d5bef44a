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

/** What `next()` gets when there is something to wait for: a read that is under way, or the next change of the log. */
const LATER = Symbol('later')

/**
 * The one cursor state machine: entries from files while it is behind, from memory once it follows, the same way in both. It
 * stands at an index; what it holds beside that only saves work. It moves when it has its turn, after `next()` was called.
 */
export class FileCursor<T> implements LogCursor<T>, ScheduledReader {
  readonly #side: ReadSide
  readonly #options: CursorOptions<T>
  readonly #decode: CursorStart<T>['decode']
  readonly #onClose: (cursor: FileCursor<T>) => void
  readonly #limits: SliceLimits
  /** Last index it may hand out. */
  readonly #to: number
  #next: number
  /** The log's first entry, whichever that is when it begins to read. */
  #floating: boolean
  /** Set while a `{ timestamp }` has to be found first. */
  #seek: TimeSought | undefined
  #piece: EntryBlock | undefined
  readonly #source: BlockSource
  /** Set once it has handed out a chunk, or waits at the end: then it reads the next commit along with all who follow. */
  #isUnderWay = false
  /** Slot of the piece that comes next. */
  #slot = 0
  /** Slots of the piece that belonged to the log when it was taken: what was cut off stays in its file. */
  #usable = 0
  readonly #catchUp: CatchUp<T>
  #isAtEnd = false
  #closed = false
  /** What every further `next()` gets. */
  #error: unknown
  #hasError = false
  /** Who waits for the next chunk; undefined when nobody does. */
  #resolve: ((chunk: Chunk<T> | undefined) => void) | undefined
  #reject: ((error: unknown) => void) | undefined
  /** Takes the wish to be told of the next change back. */
  #forgetWaiting: (() => void) | undefined
  /** How often in a row what it read was not as it should be. */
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
    // A batch that fits into a chunk must fit into what is read at a time, with the frame of its commit.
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

  /** It has read everything and waits for more. */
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

  /** The log now ends at `index` and has nothing above `kept` any more: a cursor that has handed out more cannot go on. */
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

  /** What was read and not handed out yet may be of entries that are gone, and whose indexes others have by now. */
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
        // Of a closed log only what is in memory can still be had: enough for a reader that kept up with it.
        return state.isClosed ? this.#end() : this.#afterwards(this.#load())
      }
      if (state.failure !== undefined) throw state.failure
      if (state.isClosed || !this.#options.live) return this.#end()
      this.#catchUp.reached(this.#next - 1)
      if (this.#catchUp.hasMarker) continue
      // What follows from the callback above may have happened already.
      if (!this.#closed && this.#next > state.committedIndex && !state.isClosed && state.failure === undefined)
        return this.#waitForMore()
    }
  }

  /** It goes on when `work` is done, in a turn of its own. */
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

  /** Fixes where `'start'` is, and fails when the next entry was removed. */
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
    throw logClosed(this.#side.state.directory, `This reader had not come to entry ${this.#to}.`)
  }

  // ---- what is in hand

  /** The next chunk of the piece in hand, as large as the reader may be given and ending with a batch where possible. */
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

  /** What is handed out begins with the entry asked for, goes on at least one, and ends with one that is committed. */
  #assertGoesOn({ firstIndex, lastIndex }: Chunk<T>): void {
    const { committedIndex } = this.#side.state
    if (firstIndex === this.#next && lastIndex >= firstIndex && lastIndex <= committedIndex) return
    const message = `A reader at entry ${this.#next} of ${committedIndex} was about to hand out entries ${firstIndex} to ${lastIndex}.`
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

  // ---- getting more

  /** Reads the next piece; there is at least one committed entry ahead. */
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
      // What it read may have been removed meanwhile, and is not what it will read next.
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

  /** What comes behind the piece is read while the reader works on it: one who came back for a second chunk will for more. */
  #readAhead(piece: EntryBlock): void {
    if (!this.#isUnderWay) this.#isUnderWay = true
    else if (!this.#options.live && lastIndexOf(piece) < this.#to) this.#source.readAhead(this.#to)
  }

  /** `lastIndex`: entries of the piece above it are not part of the log. */
  #take(piece: EntryBlock, lastIndex: number): void {
    if (lastIndexOf(piece) < this.#next) return
    this.#assertHolds(piece)
    const last = Math.min(lastIndexOf(piece), lastIndex, this.#side.state.committedIndex)
    this.#piece = piece
    this.#usable = last - piece.firstIndex + 1
    this.#slot = Math.max(0, this.#next - piece.firstIndex)
  }

  /** What was found must begin at or before the entry asked for: nothing between may be passed over in silence. */
  #assertHolds({ firstIndex }: EntryBlock): void {
    if (firstIndex <= this.#next) return
    const range = { index: this.#next, firstIndex: this.#next, lastIndex: firstIndex - 1 }
    throw invariantViolation(`A reader asked for entry ${this.#next} and was given those from ${firstIndex} on.`, range)
  }

  // ---- { timestamp }

  async #find(seek: TimeSought): Promise<void> {
    const { cuts } = this.#source
    try {
      const index = await findTime(this.#side.state, seek, (from, to) => this.#within(from, to))
      // What was found may have been removed meanwhile: then it is the first index behind what is left.
      this.#next = Math.min(index ?? Infinity, seek.upTo + 1)
      this.#seek = undefined
    } catch (error) {
      const isGone = error instanceof WalError && error.code === 'WAL_TRUNCATED'
      const wasClosed = this.#side.state.isClosed && this.#options.live
      if (wasClosed) this.#release()
      else if (!isGone && cuts === this.#source.cuts) throw error
    }
  }

  /** A reader of its own for the search: bytes, and only within one segment. */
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

  // ---- the end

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
    // Whoever waits for a change has nothing more to wait for.
    if (this.#forgetWaiting !== undefined) this.#side.turns.ask(this)
  }
}

export interface CursorStart<T> extends StartLocation {
  committedIndex: number
  /** Undefined where the bytes are what is handed out. */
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
