import {
  acquireScratch,
  encodeData,
  encodeOwned,
  encodeToScratch,
  isPassThrough,
  releaseScratch,
} from '../../codec/encodings/encoding.js'
import type { AcceptBatchOptions, AcceptOptions, LogStatus } from '../../core/backend.js'
import type { WalError } from '../../core/errors.js'
import type { ResolvedOptions } from '../../core/options.js'
import type { Sizes } from '../../core/tuning.js'
import type { Encoding, EntryInput, EntryOptions, IndexRange, WalStats } from '../../core/types.js'
import { ioError } from '../../file-system/io-error.js'
import type { Segment } from '../../segments/model/segment.js'
import { wasRefusedSpace } from '../../segments/writing/reserve.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'
import { setImmediate } from '../../util/timers.js'
import type { EventPublisher } from '../event-publisher.js'
import { assertCanTruncate, assertExpected } from '../reading/errors.js'
import { rotateWherePossible } from '../rotation.js'
import type { Backlog } from './backlog.js'
import type { CommitBuilder } from './commit-builder.js'
import type { OwnCommit } from './commit-now.js'
import { Committer } from './committer.js'
import { isInvariantViolation } from './invariant.js'
import { openAdmission } from './open-admission.js'
import type { PendingCommit } from './pending-commit.js'
import { statsOf } from './stats-of.js'
import { type Truncation, Watermarks } from './watermarks.js'

export interface WriteSideConfig<In> {
  store: SegmentStore
  clock: Clock
  publisher: EventPublisher
  encoding: Encoding<In, unknown>
  options: ResolvedOptions<never, unknown>
  tuning: Pick<Sizes, 'commitMaxBytes'>
  /** As the committer's. */
  onCommitted: (commit: PendingCommit, start: number) => void
  onSealed: (sealed: Segment) => void
  onChange: () => void
}

/** What changes for readers when the end of the log is taken back. */
export interface TakeBack {
  /** The term of the entry that is the last one now, read only when somebody asks before the cut is done. */
  termOf: (index: number) => number
  /** Called at the call: nothing above `kept` is left, and the log ends at `lastIndex`. */
  onPlanned: (lastIndex: number, kept: number) => void
  /** Called when the files are cut. */
  onDone: (removed: readonly Segment[], lastIndex: number) => void
}

/**
 * The half of a log that writes: what is accepted, where the log ends, and every cut. It owns the watermarks; the admission lays out
 * what is accepted, the committer writes it, and commits go from here straight to the readers.
 */
export class WriteSide<In> {
  readonly #store: SegmentStore
  readonly #encoding: Encoding<In, unknown>
  readonly #storesAsGiven: (data: unknown) => data is Uint8Array
  readonly #marks: Watermarks
  readonly #committer: Committer
  readonly #builder: CommitBuilder
  #rotatesSoon = false

  constructor({ encoding, options, tuning, ...config }: WriteSideConfig<In>) {
    const { store, clock } = config
    this.#store = store
    this.#encoding = encoding
    this.#storesAsGiven = isPassThrough(encoding)
    const { sync, highWaterMark, resumeRetryMs, slowSyncMs, logger } = options
    this.#marks = new Watermarks(store.directory, store.active.lastIndex, () => store.firstIndex)
    const marks = this.#marks
    this.#committer = new Committer({ ...config, marks, sync, highWaterMark, resumeRetryMs, slowSyncMs, logger })
    const onOpen = (commit: PendingCommit) => this.#committer.enqueue(commit)
    this.#builder = openAdmission(store, clock, { ...options, ...tuning }, { marks, onOpen })
    this.#committer.attach(this.#builder)
  }

  // ---- where the log stands

  get firstIndex(): number {
    return this.#marks.firstIndex
  }

  get lastIndex(): number {
    return this.#marks.lastIndex
  }

  get committedIndex(): number {
    return this.#marks.committedIndex
  }

  get durableIndex(): number {
    return this.#marks.durableIndex
  }

  /** As `durableIndex`, also while a cut that waits has lowered that one already. */
  get syncedIndex(): number {
    return this.#marks.syncedIndex
  }

  get status(): LogStatus {
    return this.#committer.status
  }

  get failure(): WalError | undefined {
    return this.#committer.failure
  }

  get backlog(): Backlog {
    return this.#committer.backlog
  }

  get store(): SegmentStore {
    return this.#store
  }

  stats(): Omit<WalStats, 'openTransactions' | 'consumers' | 'cursors'> {
    return statsOf(this.#committer)
  }

  // ---- accepting

  encode(data: In, headers?: EntryOptions['headers']): Uint8Array {
    const payload = encodeData(this.#encoding, data)
    this.#builder.assertEntryFits(payload, this.#builder.headersText(headers))
    // Not slice(): that of a Buffer is a view of the caller's memory.
    return new Uint8Array(payload)
  }

  accept(data: In, options?: AcceptOptions): number {
    this.#acceptOne(data, options)
    return this.#marks.lastIndex
  }

  /** Accepts one entry; resolves with its index once committed. Never throws synchronously. */
  append(data: In, options?: AcceptOptions): Promise<number> {
    try {
      const commit = this.#acceptOne(data, options)
      return commit.wait(this.#marks.lastIndex)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  /** Accepts and commits one entry, with all that was accepted before it, blocking. */
  appendSync(data: In, options?: AcceptOptions): number {
    const own = this.#acceptAlone(data, options)
    this.#committer.commitNow(own)
    if (this.#builder.isOverfull) this.#rotateSoon()
    return own.commit.firstIndex
  }

  #acceptAlone(data: In, options: AcceptOptions | undefined): OwnCommit {
    acquireScratch()
    try {
      const payload = this.#encodeOne(data, options)
      this.#committer.assertAtRest()
      const { commit, takeBack } = this.#builder.alone(payload, options)
      const { bytes } = commit
      this.#committer.backlog.add(bytes, 1)
      return {
        commit,
        takeBack: () => {
          takeBack()
          this.#committer.backlog.remove(bytes, 1)
        },
      }
    } catch (error) {
      throw this.#broken(error)
    } finally {
      releaseScratch()
    }
  }

  /** Nobody can begin a segment without waiting, so that is done as soon as somebody can wait. */
  #rotateSoon(): void {
    if (this.#rotatesSoon) return
    this.#rotatesSoon = true
    setImmediate(() => {
      this.#rotatesSoon = false
      // Where no segment can be had now, a later commit tries again.
      if (this.status === 'open' && this.#builder.isOverfull) this.rotate().catch(() => undefined)
    })
  }

  acceptBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): IndexRange {
    return this.#acceptMany(this.#encodeAll(entries), entries, options).range
  }

  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options?: AcceptBatchOptions): IndexRange {
    const payloads = Array.from(entries, entry => entry.data)
    return this.#acceptMany(payloads, entries, options).range
  }

  /** As `acceptBatch`; resolves once committed. Never throws synchronously. */
  appendBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): Promise<IndexRange> {
    try {
      const { commit, range } = this.#acceptMany(this.#encodeAll(entries), entries, options)
      if (commit === undefined) return Promise.resolve(range)
      return commit.wait(range)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  #encodeOne(data: In, options: AcceptOptions | undefined): Uint8Array {
    this.#committer.assertAccepting()
    const payload = encodeToScratch(this.#encoding, data)
    // The encoder is the user's code: it may have appended, or closed the log.
    this.#committer.assertAccepting()
    if (options?.expectedLastIndex !== undefined) assertExpected(options.expectedLastIndex, this.lastIndex)
    return payload
  }

  #acceptOne(data: In, options: AcceptOptions | undefined): PendingCommit {
    // Nothing that the user wrote runs then, so all that is asked before and after an encoder is asked once.
    if (options === undefined && this.#storesAsGiven(data)) {
      this.#committer.assertAccepting()
      return this.#layOut(data, undefined)
    }
    acquireScratch()
    try {
      return this.#layOut(this.#encodeOne(data, options), options)
    } finally {
      releaseScratch()
    }
  }

  #layOut(payload: Uint8Array, options: AcceptOptions | undefined): PendingCommit {
    try {
      const before = this.#builder.filling
      const end = before?.end
      const commit = this.#builder.one(payload, options)
      this.#committer.backlog.add(commit.end - (commit === before ? end! : commit.start), 1)
      return commit
    } catch (error) {
      throw this.#broken(error)
    }
  }

  #acceptMany(
    payloads: Uint8Array[],
    options: readonly EntryOptions[],
    given: AcceptBatchOptions = {},
  ): { commit?: PendingCommit; range: IndexRange } {
    this.#committer.assertAccepting()
    if (given.expectedLastIndex !== undefined) assertExpected(given.expectedLastIndex, this.lastIndex)
    const firstIndex = this.#marks.lastIndex + 1
    const count = payloads.length
    if (count === 0) return { range: { firstIndex, lastIndex: firstIndex - 1, count: 0 } }
    const before = this.#builder.filling
    const end = before?.end
    try {
      const commit = this.#builder.batch(payloads, options, given.transactionId)
      this.#committer.backlog.add(commit.end - (commit === before ? end! : commit.start), count)
      return { commit, range: { firstIndex, lastIndex: this.#marks.lastIndex, count } }
    } catch (error) {
      throw this.#broken(error)
    }
  }

  /** A rule of our own that accepting found broken fails the log. */
  #broken(error: unknown): unknown {
    return isInvariantViolation(error) ? this.#committer.fail(error, 'accepting') : error
  }

  /** All data are encoded before anything is accepted: one that cannot be refuses the whole batch. */
  #encodeAll(entries: readonly EntryInput<In>[]): Uint8Array[] {
    this.#committer.assertAccepting()
    const payloads: Uint8Array[] = []
    for (const { data } of entries) {
      const payload = this.#storesAsGiven(data) ? data : encodeOwned(this.#encoding, data)
      this.#builder.assertEntryFits(payload)
      payloads.push(payload)
    }
    return payloads
  }

  // ---- waiting

  /** The commit that an accepted index waits for. One that was cut off may still be on its way to the disk. */
  pendingCommitOf(index: number): PendingCommit | undefined {
    return index > this.lastIndex ? undefined : this.#committer.pendingCommitOf(index)
  }

  drained(): Promise<void> {
    return this.#committer.drained()
  }

  sync(): Promise<void> {
    return this.#committer.sync()
  }

  syncWritten(): Promise<void> {
    return this.#committer.syncWritten()
  }

  /** Runs `run` after everything accepted so far is committed and before what comes later. */
  between(run: () => Promise<void>): Promise<void> {
    return this.#committer.between(run)
  }

  /** Runs `run`, which looks at the files alone, between two writes: as `between`, but without waiting for space. */
  betweenWrites(run: () => Promise<void>): Promise<void> {
    return this.status === 'paused' ? run() : this.#committer.between(run, () => true)
  }

  resume(): Promise<void> {
    return this.#committer.resume()
  }

  close(): Promise<void> {
    return this.#committer.close()
  }

  // ---- segments and cuts

  /** Seals the active segment; resolves with what was sealed, or undefined when it held nothing. */
  async rotate(): Promise<Segment | undefined> {
    this.#committer.assertAccepting()
    let sealed: Segment | undefined
    const done = this.#committer.between(async () => {
      sealed = await rotateWherePossible(this.#committer, this.#builder)
    })
    this.#builder.startedSegment()
    await done
    return sealed
  }

  /**
   * `index` becomes the first one. Judged by the log as it is once every cut asked for before is done, and done in its turn, behind
   * what was accepted before it. A paused log does it at once, as far as it reaches into what is written, for that may be what
   * makes room: the rest, if there is any, follows behind what is held, and goes with it where that is given up. `onDone` is called,
   * with the segments that went, each time the first index has moved.
   */
  async truncateBefore(index: number, onDone: (removed: readonly Segment[]) => void): Promise<void> {
    const isPaused = this.status === 'paused'
    if (!isPaused) this.#committer.assertAccepting()
    const planned = this.#plannedRange()
    assertCanTruncate('truncateBefore', index, planned, index <= planned.lastIndex + 1)
    if (!isPaused) return this.#raiseInTurn(index, onDone)
    const written = this.#marks.committedIndex + 1
    if (index <= written) return this.#raiseAtOnce(index, onDone)
    if (index <= planned.firstIndex) return
    // Noted at the call, like every cut: what is asked for next is judged by it.
    const rest = this.#raiseInTurn(index, onDone)
    // What comes of this the rest will tell: it is refused where this was.
    this.#raiseAtOnce(written, onDone).catch(() => undefined)
    return rest
  }

  #raiseInTurn(index: number, onDone: (removed: readonly Segment[]) => void): Promise<void> {
    const cut: Truncation = { side: 'before', index }
    this.#marks.plan(cut)
    const mayOvertake = () => index <= this.#marks.committedIndex + 1
    return this.#committer.between(() => this.#raise(index, onDone), mayOvertake).finally(() => this.#marks.settle(cut))
  }

  async #raiseAtOnce(index: number, onDone: (removed: readonly Segment[]) => void): Promise<void> {
    if (index <= this.#store.firstIndex) return
    const cut = { side: 'before', index } as const
    this.#marks.begin(cut)
    await this.#committer.atOnce(() => this.#raise(index, onDone)).finally(() => this.#marks.settle(cut))
  }

  async #raise(index: number, onDone: (removed: readonly Segment[]) => void): Promise<void> {
    if (index <= this.#store.firstIndex) return
    // Or a power cut could leave a first index above everything that the segments still hold.
    await this.#committer.syncCommitted()
    onDone(await this.#remove(index))
  }

  /**
   * Removes the oldest segments up to the one that `choose` returns, which is asked in its turn, when nothing else is at work; at once
   * where the log is paused. Never above a cut that waits behind it: that was judged by the log without this. Resolves with whether
   * there was one.
   */
  async retire(choose: () => Segment | undefined, onDone: (removed: readonly Segment[]) => void): Promise<boolean> {
    let last: Segment | undefined
    await this.#committer.atOnce(async () => {
      const chosen = choose()
      last = chosen && this.#lastThatMayGo(chosen)
      if (last === undefined) return
      const cut = { side: 'before', index: last.lastIndex + 1 } as const
      this.#marks.begin(cut)
      onDone(await this.#remove(cut.index).finally(() => this.#marks.settle(cut)))
    })
    return last !== undefined
  }

  /** Where not even that finds space nothing has changed, and it may be tried again. */
  async #remove(below: number): Promise<readonly Segment[]> {
    try {
      return await this.#store.truncateBefore(below)
    } catch (error) {
      throw wasRefusedSpace(error) ? ioError('removing entries from', this.#store.directory, error) : error
    }
  }

  #lastThatMayGo(chosen: Segment): Segment | undefined {
    const { ceiling } = this.#marks
    return this.#store.segments.findLast(({ id, lastIndex }) => id <= chosen.id && lastIndex <= ceiling)
  }

  async truncateAfter(index: number, takeBack: TakeBack): Promise<void> {
    this.#committer.assertAccepting()
    const planned = this.#plannedRange()
    const { firstIndex, lastIndex } = planned
    assertCanTruncate('truncateAfter', index, planned, index <= lastIndex && index >= firstIndex - 1)
    if (index === lastIndex) return this.#committer.between(() => Promise.resolve())
    await this.#takeBack({ side: 'after', index }, () => this.#store.truncateAfter(index), takeBack)
  }

  async reset(nextIndex: number, takeBack: TakeBack): Promise<void> {
    this.#committer.assertAccepting()
    assertCanTruncate('reset', nextIndex, this.#plannedRange(), nextIndex >= 1)
    await this.#takeBack({ side: 'reset', index: nextIndex }, () => this.#store.reset(nextIndex), takeBack)
  }

  async #takeBack(
    cut: Truncation,
    run: () => Promise<Segment[]>,
    { termOf, onPlanned, onDone }: TakeBack,
  ): Promise<void> {
    const isReset = cut.side === 'reset'
    const lastIndex = isReset ? cut.index - 1 : cut.index
    const kept = isReset ? 0 : lastIndex
    const done = this.#committer.takeBack(cut, kept, async () => {
      const removed = await run()
      settleTerm(this.#store.active.end.lastTerm)
      onDone(removed, lastIndex)
      await this.#store.publishMark(lastIndex, 'now')
    })
    const settleTerm = this.#builder.readLastTerm(() => termOf(kept))
    onPlanned(lastIndex, kept)
    await done
  }

  /** The log as it is once all that is asked for is done: what the next cut is judged by. */
  #plannedRange(): { firstIndex: number; lastIndex: number } {
    return { firstIndex: this.#marks.firstPlanned, lastIndex: this.#marks.lastIndex }
  }
}
