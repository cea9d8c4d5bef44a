import { AsyncResource } from 'node:async_hooks'
import type { ChunkRoom, CursorOptions, LogCursor } from '../../common/backend/cursor.js'
import type { LogReader, TruncatedRange } from '../../common/backend/log.js'
import type { CorruptionRecord } from '../../common/corruption.js'
import { isWorking } from '../../common/status.js'
import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'
import type { Roster } from '../../util/roster.js'
import { truncatedBefore } from '../errors.js'
import { CatchUp } from './catch-up.js'
import { CursorLife, ENDED, type Outcome } from './cursor-life.js'
import type { EntrySelector, Selection } from './entry-selector.js'
import { FeedScheduler } from './feed-scheduler.js'
import type { KeyFeed } from './key-feed.js'
import { PendingCall } from './pending-call.js'
import { PrefixSleep } from './prefix-sleep.js'
import { type RangeLog, ReadRange } from './read-range.js'
import { ReaderScheduler, type ScheduledReader } from './reader-scheduler.js'
import type { TimeSeek } from './seek.js'

/** The log state that every cursor depends on. */
export interface CursorLog<T>
  extends RangeLog,
    Pick<LogReader<T>, 'encoding' | 'status' | 'onTailTruncation' | 'follower' | 'lease'> {
  readonly corruption: CorruptionRecord
  /** Cursors add and remove themselves. */
  readonly openCursors: Roster<BaseCursor<T>>
  /** The lowest index up to `upTo` with a timestamp at or after `timestamp`, or `upTo + 1` if there is none. */
  indexAtTime(timestamp: number, upTo: number): Promise<number>
  /** Set while retention is removing the oldest entries, or is about to. Never rejects. */
  readonly pendingRemoval?: Promise<void> | undefined
  /** Returns what to wait for if a live cursor should repeat a read that failed with `error`. */
  waitToRetry?(error: unknown): Promise<void> | undefined
}

/** What a cursor does next: deliver a chunk, await I/O, start over, wait for the log to change, or end. */
export type Step<T> = Chunk<T> | Promise<void> | 'again' | 'wait' | 'end'

const scheduler = /* @__PURE__ */ new ReaderScheduler()
const feedScheduler = /* @__PURE__ */ new FeedScheduler(scheduler)

/**
 * The steps of a read on every backend, with or without a key, in either direction. `ReadRange` decides which indexes
 * are left to deliver, `CursorLife` has the phase that the cursor is in, and subclasses supply the I/O.
 *
 * next() only queues the cursor in the scheduler, which calls run(). That takes steps until it has a chunk, or must
 * wait for I/O or for the log to change. Each step examines the current state of the log.
 *
 * Buffered data can be discarded at any time. That increments `generation`, and the result or error of work that
 * started in an earlier generation is ignored.
 */
export abstract class BaseCursor<T, Log extends CursorLog<T> = CursorLog<T>> implements LogCursor<T>, ScheduledReader {
  protected readonly log: Log
  protected readonly options: CursorOptions<T>
  /** A commit wakes the cursor in the async context of a writer. Filters and decoders must see that of the reader. */
  protected readonly context = new AsyncResource('WalCursor')
  protected readonly range: ReadRange<T>
  /** The argument of the last next(). */
  protected room: ChunkRoom | undefined
  chunkBytes = 0
  readonly #catchUp = new CatchUp()
  readonly #life: CursorLife
  readonly #call = new PendingCall<Chunk<T> | undefined>()
  /** Set if the cursor may sleep. */
  readonly #sleep: PrefixSleep<T> | undefined
  #generation = 0
  /** What a filter or the decoder threw in the middle of a chunk. The cursor reports it after that chunk. */
  #entryFailure: { readonly error: unknown } | undefined
  readonly #unsubscribe: () => void
  readonly #leaveLog: () => void

  constructor(log: Log, options: CursorOptions<T>, feed?: KeyFeed) {
    this.log = log
    this.options = options
    this.range = new ReadRange(log, options)
    this.#life = new CursorLife(!options.live && log.lease !== undefined ? 'unconfirmed' : 'ready')
    const { keyPrefix, ignoresEmpty } = options
    if (feed && keyPrefix !== undefined && ignoresEmpty) this.#sleep = new PrefixSleep(feed, keyPrefix, this.range)

    // Each idle tail keeps this listener, and a closure with its context is larger.
    this.#unsubscribe = log.onTailTruncation(this.#truncated.bind(this))
    this.#leaveLog = log.openCursors.add(this)
  }

  // ---- What subclasses supply

  /** Returns the next chunk if it is in memory. */
  protected abstract takeChunk(): Chunk<T> | undefined

  /** Works toward the next chunk. In a forward cursor, `pendingIndex` is in the range, committed and retained. */
  protected abstract load(): Step<T>

  /** Drops buffered entries. The log ends at `lastIndex` if it has just been truncated. */
  protected abstract discard(lastIndex: number): void

  /** Live cursors only. Arranges for `wake()` to be called when there is more to read. May return a cancel function. */
  protected watch(): (() => void) | undefined {
    return undefined
  }

  /** Returns any work that must finish before the cursor can deliver or end. */
  protected prepare(): Promise<void> | undefined {
    return undefined
  }

  /** Moves the start of the range toward `index`. If it stops short, it must leave nothing to take before the next load. */
  protected skipToward(index: number): void {
    this.range.from = index
    this.discard(Infinity)
  }

  /** Frees resources once the cursor has ended or failed. */
  protected release(): void {}

  /** Forward only: the lowest index that may hold an undelivered entry. */
  protected get pendingIndex(): number {
    return this.range.from
  }

  /** Whether the log is closed and a live cursor can expect no more commits. */
  protected get isLogFinished(): boolean {
    return this.log.refusesReads
  }

  /** Whether this is a tail that goes on after close(). */
  protected get hasOutlivedLog(): boolean {
    return false
  }

  // ---- LogCursor

  get nextIndex(): number {
    return this.options.reverse ? this.range.to : Math.max(this.range.lowestIndex, this.#sleptIndex + 1)
  }

  /** Whether this is a forward read with an end that would fail if the entries up to `lastIndex` were deleted. */
  isReplaying(lastIndex: number): boolean {
    const { pendingIndex, range, log } = this
    if (range.to === Infinity || this.options.reverse || range.isFloating) return false
    return pendingIndex >= log.firstIndex && pendingIndex <= Math.min(range.to, lastIndex)
  }

  get keepsUp(): boolean {
    return this.#catchUp.keepsUp
  }

  get caughtUp(): boolean {
    return this.#catchUp.isCaughtUp
  }

  get endAtOpen(): number {
    return this.range.endAtOpen
  }

  /** Whether the cursor is waiting for new entries. */
  get isAtEnd(): boolean {
    return this.#life.isWaiting
  }

  get waitingAfter(): number | undefined {
    if (!this.#life.isWaiting) return undefined
    return Math.max(this.pendingIndex - 1, this.range.lowestIndex - 1, this.#sleptIndex)
  }

  next(room?: ChunkRoom): Promise<Chunk<T> | undefined> {
    if (this.#call.isPending) return Promise.reject(new Error('next() was called while a call was pending'))

    this.room = room
    this.chunkBytes = 0
    this.#schedule()
    return this.#call.start()
  }

  close(reason?: unknown): void {
    this.#finish(reason === undefined ? ENDED : { kind: 'failed', error: reason })
  }

  /** Lowers the end of the range. */
  stopAt(index: number): void {
    this.range.to = Math.min(this.range.to, index)
    this.wake()
  }

  /** Discards buffered and in-flight reads, whose indexes may have been truncated and reused. */
  invalidate(lastIndex = Infinity): void {
    this.#generation++
    this.#entryFailure = undefined
    this.discard(lastIndex)
    this.wake()
  }

  // ---- For subclasses

  /** Note this before asynchronous work, and discard the result if it has changed afterwards. */
  protected get generation(): number {
    return this.#generation
  }

  protected get isOpen(): boolean {
    return this.#life.isOpen
  }

  protected readonly wake = (): void => {
    if (this.#life.isWaiting) this.#schedule()
  }

  /**
   * If an entry throws, the selection ends before it, so that the entries before it are delivered first. `hasSkipped`
   * means that the chunk covers entries before `stored`.
   */
  protected select(selector: EntrySelector<T>, stored: Entry<string | Buffer>[], hasSkipped = false): Selection<T> {
    const { generation } = this
    const selection = this.context.runInAsyncScope(selector.select, selector, stored)

    const hasProgress = selection.count > 0 || hasSkipped
    if (selection.failure !== undefined && !hasProgress) throw selection.failure.error

    // A filter may have closed the cursor, and then its error no longer matters.
    if (generation === this.generation) this.#entryFailure = selection.failure
    return selection
  }

  // ---- Stepping

  #schedule(): void {
    // FeedScheduler delays the cursors of SSE clients, so that they cannot starve the writer. A cursor that has read
    // everything is exempt: a busy writer would commit again during each delay, so it would never start to wait or sleep.
    if (!this.options.isFeed || !this.isOpen || this.pendingIndex > this.log.committedIndex) {
      scheduler.schedule(this)
      return
    }

    // The delay depends on the size of the cursor's group, which is its key prefix once it has caught up. In one group,
    // the cursors of 1,000 tenants would all be delayed. A delayed cursor cannot sleep, so each would scan every commit.
    const prefix = this.#catchUp.hasEverCaughtUp ? this.options.keyPrefix : undefined
    const isDelayed = feedScheduler.schedule(this, prefix === undefined ? this.log.name : `${this.log.name}\0${prefix}`)
    // The tail cache keeps commits beyond its size limit for a waiting cursor. It would keep growing during the delay.
    if (isDelayed) this.#life.markWoken()
  }

  /** Takes steps until a pending next() is settled or the cursor has to wait. Only a scheduler calls this. */
  run(): void {
    if (!this.#call.isPending) return
    this.#stopWaiting()

    try {
      while (this.#life.mayStep) {
        const step = this.#step()
        if (step === 'end') this.#end()
        else if (step === 'wait') this.#wait()
        else if (step !== 'again' && 'then' in step) this.#resumeAfter(step)
        else if (step !== 'again') this.#deliver(step)

        const hasDelivered = !this.#call.isPending
        if (this.#life.isWaiting || hasDelivered) return
      }
    } catch (error) {
      this.#readFailed(error)
    }

    // A cursor that is still open is loading, and runs again when its I/O completes.
    const { outcome } = this.#life
    if (outcome === undefined) return

    if (outcome.kind === 'failed') this.#call.reject(outcome.error)
    else this.#call.resolve(undefined)
  }

  #step(): Step<T> {
    const { log, range, generation } = this
    const { live, reverse } = this.options
    if (this.#entryFailure !== undefined) throw this.#entryFailure.error
    if (!live && log.refusesReads) range.assertReplayIsComplete(this.pendingIndex)

    // The range must be settled before anything is read.
    if (this.#life.startConfirming()) return log.lease!.confirm() ?? 'again'
    if (range.seek !== undefined)
      return this.isLogFinished && !this.hasOutlivedLog ? 'end' : this.#findStart(range.seek)
    // A cursor that may start anywhere must not start with entries that retention is removing, or has just removed.
    if (range.isFloating && !reverse) {
      const { pendingRemoval } = log
      if (pendingRemoval !== undefined) return pendingRemoval
      if (this.pendingIndex < log.firstIndex && this.pendingIndex <= range.to) {
        range.from = log.firstIndex
        this.invalidate()
        return 'again'
      }
    }
    if (reverse) range.assertEndIsReadable()
    else if (range.wantedFrom > range.from) this.skipToward(range.wantedFrom)
    const preparing = this.isLogFinished ? undefined : this.prepare()
    if (preparing !== undefined) return preparing

    const chunk = this.takeChunk()
    // A filter may have closed the cursor.
    if (generation !== this.generation) return 'again'
    if (chunk !== undefined) return chunk

    return reverse ? this.load() : this.#stepForward()
  }

  async #findStart(seek: TimeSeek): Promise<void> {
    const { generation } = this
    const index = await this.log.indexAtTime(seek.timestamp, seek.upTo)
    if (generation === this.generation) this.range.resolveSeek(index)
  }

  /** Decides what a forward cursor does when it has no chunk in memory. */
  #stepForward(): Step<T> {
    const { log, pendingIndex } = this
    if (pendingIndex > this.range.to) return 'end'

    if (pendingIndex < log.firstIndex) throw truncatedBefore(pendingIndex, log.firstIndex)
    if (pendingIndex <= log.committedIndex) return this.load()

    // The cursor is at the end of the log.
    if (log.failure !== undefined) throw log.failure
    if (!this.options.live) return 'end'
    return this.isLogFinished ? 'end' : 'wait'
  }

  #deliver(chunk: Chunk<T>): void {
    this.#sleep?.onChunk(chunk)
    this.range.movePast(chunk)

    const reachesEnd = !this.options.reverse && this.pendingIndex > this.log.committedIndex
    this.#catchUp.onChunk(reachesEnd)
    if (reachesEnd) this.#reachedEnd()

    this.#call.resolve(chunk)
  }

  /** Schedules the cursor again once `work` has settled. Fails the cursor if `work` fails for a reason that still holds. */
  #resumeAfter(work: Promise<void>): void {
    const { generation, log, isLogFinished: wasFinished } = this
    const { firstIndex } = log
    const isReadingForward = this.range.seek === undefined && !this.options.reverse
    const index = isReadingForward ? this.pendingIndex : Infinity
    this.#life.startLoading()
    this.#catchUp.onLoad()

    const resume = () => {
      this.#life.stopLoading()
      this.#schedule()
    }

    work.then(resume, error => {
      const retry = this.options.live ? log.waitToRetry?.(error) : undefined
      if (retry !== undefined) {
        void retry.then(() => this.invalidate()).then(resume)
        return
      }

      // If a concurrent truncation, deletion or close explains the error, the next step reports that instead. It must
      // have happened during this read. Otherwise the read would repeat in microtasks, and block the event loop.
      const isStale = generation !== this.generation
      const isDeleted = index >= firstIndex && index < log.firstIndex
      const isClosed = this.options.live && this.isLogFinished && !wasFinished
      if (!isStale && !isDeleted && !isClosed) this.#readFailed(error)
      resume()
    })
  }

  #readFailed(error: unknown): void {
    this.log.corruption.note(error)
    this.#finish({ kind: 'failed', error: this.range.withAdvice(error) })
  }

  // ---- Waiting

  #wait(): void {
    // `onCaughtUp` may change the log or close the cursor, so the cursor takes another step before it waits.
    if (!this.caughtUp) {
      this.#reachedEnd()
      return
    }

    if (this.#sleep?.isUseful && isWorking(this.log)) {
      this.#sleep.start(() => this.#wakeFromSleep())
      this.#life.startWaiting(undefined)
    } else {
      this.#life.startWaiting(this.watch())
    }
  }

  #stopWaiting(): void {
    this.#stopSleeping()
    this.#life.stopWaiting()
  }

  get #sleptIndex(): number {
    return this.#sleep?.sleptIndex ?? 0
  }

  #wakeFromSleep(): void {
    this.#stopSleeping()
    this.wake()
  }

  #stopSleeping(): void {
    const hasMoved = this.#sleep?.stop()
    if (hasMoved) this.discard(Infinity)
  }

  // ---- Reaching the end, truncation and closing

  #reachedEnd(): void {
    if (!this.#catchUp.onEnd() || this.options.reverse) return
    this.options.onCaughtUp?.(Math.max(this.pendingIndex, this.range.lowestIndex) - 1)
  }

  #truncated(keptIndex: number, truncated: TruncatedRange): void {
    if (!this.isOpen) return
    const { pendingIndex } = this
    this.#stopSleeping()

    const error = this.range.truncate(keptIndex, truncated, pendingIndex)
    if (error === undefined) {
      this.invalidate(truncated.lastIndex)
    } else {
      this.#finish({ kind: 'failed', error })
      this.options.onLost?.(error)
    }
  }

  #end(): void {
    if (this.options.live) this.range.assertTailMayEnd(this.pendingIndex)
    if (this.options.reverse || this.pendingIndex > this.log.committedIndex) this.#reachedEnd()
    this.#finish(ENDED)
  }

  #finish(outcome: Outcome): void {
    if (!this.#life.finish(outcome)) return

    this.#stopWaiting()
    this.#unsubscribe()
    this.#leaveLog()
    this.invalidate()
    this.release()

    // This settles a pending next() without waiting for its read, which may be waiting for a server.
    if (this.#call.isPending) this.#schedule()
  }
}
