import type { LogStatus } from '../../core/backend.js'
import { logClosed, WalError } from '../../core/errors.js'
import type { SyncPolicy } from '../../core/options.js'
import type { Logger } from '../../core/types.js'
import { isNoSpace } from '../../file-system/errno.js'
import type { Segment, SegmentEnd } from '../../segments/model/segment.js'
import { PublishDeclined } from '../../segments/writing/publish.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'
import { nextTurn, setImmediate } from '../../util/timers.js'
import type { EventPublisher } from '../event-publisher.js'
import { commitInProgress } from '../reading/errors.js'
import { Backlog } from './backlog.js'
import type { CommitBuilder } from './commit-builder.js'
import { commitNow, type OwnCommit } from './commit-now.js'
import { CommitWriter } from './commit-writer.js'
import { DiskFullStall } from './disk-full-stall.js'
import { failureOf, isRefusal, notInOrder } from './failures.js'
import { breach } from './invariant.js'
import type { PendingCommit } from './pending-commit.js'
import { CommitStatistics } from './statistics.js'
import { SyncFailure } from './sync-failure.js'
import { Syncs } from './syncs.js'
import type { Truncation, Watermarks } from './watermarks.js'
import { isTask, type Task, type Work, writtenTogether } from './work.js'
import { WorkQueue } from './work-queue.js'

export interface CommitterConfig {
  store: SegmentStore
  clock: Clock
  sync: SyncPolicy
  highWaterMark: number
  /** How long after a pause the first try to go on is made by itself; 0: never. */
  resumeRetryMs: number
  logger: Logger
  slowSyncMs: number
  publisher: EventPublisher
  marks: Watermarks
  /** Called when a commit counts, before its waiters are told. `start` is its offset in the active segment. */
  onCommitted: (commit: PendingCommit, start: number) => void
  /** Called when a segment was sealed because the next one took its place. */
  onSealed: (sealed: Segment) => void
  /** Called when readers must look again: something was committed or removed, or the log left service. */
  onChange: () => void
}

/**
 * The one place where the log is written. A queue of commits and of what must happen between them; one thing at a time, in the
 * order it was asked for. While a commit is being written the next one fills. It alone decides what a failed call means for the log;
 * where the log ends is kept by the watermarks, which it moves.
 *
 * Whatever finds no space leaves the head of the queue where it is: the log is paused, and only what was asked for `atOnce` is done
 * until somebody, or the hold's timer, asks for one more try.
 */
export class Committer {
  readonly store: SegmentStore
  readonly #config: CommitterConfig
  readonly #marks: Watermarks
  readonly #queue = new WorkQueue()
  #builder!: CommitBuilder
  #status: Exclude<LogStatus, 'paused'> = 'open'
  /** Why the log has failed. */
  #error: WalError | undefined
  /** What waits for space. */
  readonly #hold: DiskFullStall
  #running = false
  #scheduled = false
  /** Something is under way on disk. */
  #isAtWork = false
  /** An appendSync was refused for that, and nobody has waited for its end yet. */
  #wasInTheWay = false
  readonly backlog: Backlog
  readonly #syncs: Syncs
  readonly #writer: CommitWriter
  #closing: Promise<void> | undefined
  readonly statistics = new CommitStatistics()

  constructor(config: CommitterConfig) {
    this.#config = config
    this.#marks = config.marks
    this.store = config.store
    this.backlog = new Backlog(config.highWaterMark, () => config.publisher.publishEvent('drain'))
    this.#syncs = new Syncs({
      ...config,
      statistics: this.statistics,
      isOpen: () => this.#status === 'open',
      onFailure: error => this.#fail(error, 'syncing'),
    })
    config.store.own.onLost = error => this.#fail(error, 'writing')
    this.#writer = new CommitWriter({
      ...{ store: config.store, syncs: this.#syncs, rotate: () => this.rotate() },
      rotateLater: () => this.#builder.rotate(),
    })
    this.#hold = new DiskFullStall({ ...config, directory: config.store.directory, tryAgain: () => void this.#run() })
  }

  /** The two know each other: the admission lays out what the committer writes. */
  attach(builder: CommitBuilder): void {
    this.#builder = builder
  }

  get status(): LogStatus {
    return this.#status === 'open' && this.#hold.isHeld ? 'paused' : this.#status
  }

  /** The error that keeps readers from what lies beyond the durable entries; undefined while there is none. */
  get failure(): WalError | undefined {
    return this.#status === 'failed' || this.#status === 'closed' ? this.#error : undefined
  }

  /** Throws what an append gets in this status. */
  assertAccepting(): void {
    if (this.#status === 'open' && !this.#hold.isHeld) return
    throw this.#refusal()
  }

  /** Queues a commit that the admission has opened. */
  enqueue(commit: PendingCommit): void {
    this.#queue.push(commit)
    this.#schedule()
  }

  pendingCommitOf(index: number): PendingCommit | undefined {
    return this.#queue.commitOf(index)
  }

  /** Resolves at half the high-water mark, never while paused. */
  drained(): Promise<void> {
    if (this.#status !== 'open') return Promise.reject(this.#refusal())
    if (this.#hold.isHeld || this.backlog.isAboveMark) return this.backlog.wait()
    if (!this.#wasInTheWay) return Promise.resolve()
    this.#wasInTheWay = false
    return this.between(() => Promise.resolve())
  }

  /** Throws WAL_BACKPRESSURE where a commit cannot be written in this turn, because something else has to be done first. */
  assertAtRest(): void {
    const mustWait = this.#writer.isUnfinished || this.store.mustSucceed
    if (!mustWait && !this.#isAtWork && this.#queue.holdsCommitsOnly) return
    // Done with the next commit, or now where nobody asks for one.
    if (mustWait && this.#queue.isEmpty) this.between(() => this.#writer.makeReady()).catch(() => undefined)
    this.#wasInTheWay = true
    throw commitInProgress(this.store.directory)
  }

  /** Commits all that is accepted, blocking, while the log is at rest: see commit-now.ts. */
  commitNow(own: OwnCommit): void {
    const { store, sync } = this.#config
    this.#isAtWork = this.#wasInTheWay = true
    try {
      commitNow(own, {
        ...{ store, sync, queue: this.#queue, syncs: this.#syncs, writer: this.#writer },
        assertHead: head => this.#assertHead(head),
        conclude: (commits, ends) => this.#conclude(commits, ends),
        pause: cause => this.#pause(cause),
        fail: (error, doing) => this.#fail(error, doing),
        refusal: () => (this.status === 'open' ? undefined : this.#refusal()),
        between: run => this.between(run),
        rotate: () => this.rotate(),
      })
      this.#wasInTheWay = false
    } finally {
      this.#isAtWork = false
    }
  }

  /**
   * Runs `run` after everything accepted so far is committed and before what comes later. `mayOvertake` is asked when the log pauses:
   * whether it may be done before what is held.
   */
  between(run: () => Promise<void>, mayOvertake?: () => boolean): Promise<void> {
    return this.#add(run, { mayOvertake })
  }

  /** As `between`, but never behind what is held: a paused log does it at once, and then tries to go on. */
  async atOnce(run: () => Promise<void>): Promise<void> {
    const { isHeld } = this.#hold
    await this.#aheadOfHeld(run)
    // Still paused: whoever holds entries hears of it when they settle.
    if (isHeld) await this.resume().catch(() => undefined)
  }

  #aheadOfHeld(run: () => Promise<void>): Promise<void> {
    return this.#hold.isHeld ? this.#add(run, { urgent: true }) : this.between(run, () => true)
  }

  #add(run: () => Promise<void>, how: Parameters<WorkQueue['add']>[1]): Promise<void> {
    if (this.#status === 'closed' || this.#status === 'failed') return Promise.reject(this.#refusal())
    this.#builder.cut()
    const done = this.#queue.add(run, how)
    this.#schedule()
    return done
  }

  /** Makes everything committed so far durable. For tasks. */
  async syncCommitted(): Promise<void> {
    await this.#syncs.idle()
    if (this.#marks.syncedIndex < this.#marks.writtenIndex) await this.#syncs.run({ forced: true })
    else await this.store.own.assert()
  }

  /** Everything accepted before the call is on stable storage once this resolves. */
  sync(): Promise<void> {
    return this.between(() => this.syncCommitted())
  }

  /** As `sync`, of what was committed before the call: that does not wait for space. */
  syncWritten(): Promise<void> {
    return this.#aheadOfHeld(() => this.syncCommitted())
  }

  /**
   * Begins a new segment: for tasks, and at the head of a commit that belongs into one. The background sync ends first, for it syncs
   * the file that is about to be sealed. Then the store seals, publishes and notes the next segment (see its `rotate`); from its
   * return on everything committed is durable, because sealing syncs, and the next write goes to the new file. Where no new segment
   * can be had (PublishDeclined) nothing has changed, and the old one goes on being the active one.
   */
  async rotate(): Promise<{ sealed: Segment; opened: Segment } | undefined> {
    if (this.store.active.isEmpty) return undefined
    await this.#syncs.idle()
    const rotated = await this.#syncs.timed(() => this.store.rotate())
    this.#marks.synced(this.#marks.writtenIndex)
    if (rotated === undefined) return undefined
    this.statistics.rotated()
    this.#config.onSealed(rotated.sealed)
    this.#config.publisher.publishEvent('rotate', { sealed: rotated.sealed.info(), opened: rotated.opened.info() })
    return rotated
  }

  /**
   * The log ends with `cut` from now on; `run` makes it so on disk. At the call: whoever waits for something above `kept` is told
   * that it never comes, the watermarks fall, and what is accepted later begins behind the cut, in a segment of its own. What was
   * accepted before is still written, so that `run`, in its turn, finds the log as the cut was judged by; until then the watermarks
   * hold everybody below the cut, though the files reach beyond. Once `run` is done files and watermarks agree again.
   */
  takeBack(cut: Truncation, kept: number, run: () => Promise<void>): Promise<void> {
    const reason = new WalError('WAL_TRUNCATED', `The entries above ${kept} were removed by truncateAfter or reset.`, {
      lost: 'after',
      firstIndex: kept + 1,
      lastIndex: this.#marks.lastIndex,
    })
    this.#queue.rejectAbove(kept, reason)
    this.#marks.plan(cut)
    const done = this.between(async () => {
      await this.#syncs.idle()
      // The watermarks have fallen already, so there is no log left to go on with where the files cannot follow, whatever the reason.
      await run().catch(error => {
        throw isRefusal(error) ? this.#fail(error, 'cutting off entries') : error
      })
      this.#marks.cutDone(cut)
      // A reset ends further on than the log did: what waits for those indexes may go on.
      this.#config.onChange()
    })
    this.#builder.restart()
    this.#config.onChange()
    return done
  }

  /**
   * One try to go on after a pause; settles when the head of what is held is written or refused (WAL_NO_SPACE). The try is the
   * queue's: it cuts off what the refused write left, writes the same bytes again under the same indexes, and what stands behind the
   * head follows as ever. Nothing is accepted before the head is written. Those who ask while a try is under way share it.
   */
  resume(): Promise<void> {
    return this.#status === 'open' ? this.#hold.resume() : Promise.resolve()
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  // ---- the queue

  #schedule(): void {
    if (this.#running || this.#scheduled) return
    this.#scheduled = true
    setImmediate(() => {
      this.#scheduled = false
      void this.#run()
    })
  }

  /** Works the queue off until it is empty or the log cannot go on. Never rejects. */
  async #run(): Promise<void> {
    if (this.#running) return
    this.#running = true
    for (let work = this.#next(); work !== undefined; work = this.#next()) {
      this.#isAtWork = true
      const outcome = await (isTask(work) ? this.#runTask(work) : this.#commit(work))
      this.#isAtWork = false
      if (outcome === 'done') this.#queue.done(work)
      // Those who were just told may append at once: let them join the commit that is filling.
      if (this.#queue.head !== undefined && this.#queue.head === this.#builder.filling) await nextTurn()
    }
    this.#running = false
  }

  #next(): Work | undefined {
    return this.#status === 'failed' ? undefined : this.#queue.next(this.#hold.mayTry)
  }

  async #runTask(task: Task): Promise<'done' | 'paused'> {
    const isHead = task === this.#queue.head
    try {
      if (isHead) await this.#writer.cutUnfinished()
      await task.run()
      // Whoever waits for it may append in a blocking way at once.
      this.#isAtWork = false
      task.done.resolve()
      this.#queue.done(task)
      if (isHead) this.#resumed()
      else this.#tryAgainBehind()
    } catch (error) {
      const cause = error instanceof PublishDeclined ? error.cause : error
      if (error instanceof PublishDeclined && isHead && isNoSpace(cause)) return this.#pause(cause)
      this.#isAtWork = false
      task.done.reject(isRefusal(error) ? error : this.#fail(cause, 'writing'))
    }
    return 'done'
  }

  /**
   * Commits the head of the queue, with what stands complete behind it. In this order: the commit is closed to further entries; the
   * store frames and writes it behind the last one (a rotation first, where it begins a segment); it is synced, where the policy
   * asks; then, in one go and without giving way to anybody: the store's end moves over it, the watermarks, readers take it over,
   * those who wait are told, listeners hear of it in a later turn. Before the write and behind the sync the store looks, where that is
   * due, whether the files are still its own. Up to there nothing of it counts: a call that fails ends the log with what was durable
   * before, and no space leaves the commit at the head for the next try.
   */
  async #commit(head: PendingCommit): Promise<'done' | 'paused'> {
    if (head === this.#builder.filling) this.#builder.cut()
    const commits = writtenTogether(head, this.#queue.works, this.#builder.filling)
    for (const commit of commits) commit.isUnderWay = true
    const ends = await this.#write(commits)
    for (const commit of commits) commit.isUnderWay = false
    if (ends === 'paused' || ends === 'failed') {
      // Given up while they were written: their memory is free only now.
      for (const commit of commits) if (!this.#queue.works.includes(commit)) commit.release()
      return ends === 'paused' ? 'paused' : 'done'
    }
    try {
      this.#conclude(commits, ends)
    } catch (error) {
      this.#fail(error, 'writing')
    }
    return 'done'
  }

  #conclude(commits: readonly PendingCommit[], ends: readonly SegmentEnd[]): void {
    commits.forEach((commit, i) => {
      this.store.advance(ends[i]!)
      this.#settle(commit, ends[i]!.commitOffset)
      this.#queue.done(commit)
    })
    this.#isAtWork = false
  }

  /** Writes commits and, where the policy asks, syncs them. Returns the end that each makes. */
  async #write(commits: readonly PendingCommit[]): Promise<SegmentEnd[] | 'paused' | 'failed'> {
    let ends: SegmentEnd[]
    try {
      this.#assertHead(commits[0]!)
      if (this.store.own.isDue) await this.store.own.assert()
      ends = await this.#writer.write(commits)
    } catch (error) {
      const cause = error instanceof PublishDeclined ? error.cause : error
      if (isNoSpace(cause)) return this.#pause(cause)
      this.#fail(cause, 'writing')
      return 'failed'
    }
    try {
      const syncing = this.#config.sync.kind === 'always' ? this.#syncs.upTo(ends.at(-1)!.offset) : undefined
      if (syncing !== undefined) await syncing
      if (this.store.own.isDue) await this.store.own.assert()
    } catch (error) {
      this.#fail(error, 'syncing')
    }
    // A sync in the background may have failed meanwhile: then this one does not count either.
    return this.#status === 'failed' ? 'failed' : ends
  }

  #assertHead({ firstIndex, count, start, end }: PendingCommit): void {
    const { writtenIndex } = this.#marks
    if (firstIndex === writtenIndex + 1 && count > 0 && end > start) return
    const found = `the head of the queue has ${count} entries from ${firstIndex} on, but the last one written is ${writtenIndex}`
    throw breach(this.store.directory, found, { firstIndex, lastIndex: writtenIndex })
  }

  #settle(commit: PendingCommit, start: number): void {
    const { firstIndex, bytes } = commit
    const lastIndex = this.#marks.committed(firstIndex, commit.lastIndex)
    this.#resumed()
    this.store.own.lookLater()
    if (this.#config.sync.kind === 'always') this.#syncs.reached(commit.lastIndex, this.#queue.works.at(-1) !== commit)
    else if (this.#config.sync.kind === 'interval') this.#syncs.later(this.#config.sync.intervalMs)
    this.backlog.remove(bytes, commit.count)
    const durationMs = this.#config.clock.monotonic() - commit.acceptedAt
    this.statistics.committed(commit.count, bytes, durationMs)
    this.#config.onCommitted(commit, start)
    commit.release()
    commit.resolve()
    if (!this.#hold.isHeld) this.backlog.settle()
    this.#config.onChange()
    if (lastIndex >= firstIndex)
      this.#config.publisher.publishEvent('commit', { firstIndex, lastIndex, bytes, durationMs })
  }

  // ---- trouble

  /**
   * No space for a write: what was accepted stays in memory under its indexes until there is some. A log that is being closed has
   * nobody left who could make room: it gives up what it holds.
   */
  #pause(error: unknown): 'paused' {
    const refused = this.#hold.refuse(error instanceof SyncFailure ? error.cause : error, this.backlog.entries)
    if (this.#status === 'closing') this.#giveUpHeld(refused)
    this.#queue.letOvertake() // What may make room must not wait for it.
    return 'paused'
  }

  /** What was done ahead of the queue may have made room. A try that fails is told by its event. */
  #tryAgainBehind(): void {
    if (this.#status === 'open' && this.#queue.isUrgentDone) this.#hold.resume().catch(() => undefined)
  }

  /** Something was written: before anybody is told, who may append at once. */
  #resumed(): void {
    if (!this.#hold.isHeld) return
    this.#hold.release()
    if (this.#status === 'open') this.#config.publisher.publishEvent('resume')
    this.backlog.settle()
  }

  /** As if a call had failed, for what was found out elsewhere. */
  fail(error: unknown, doing: string): WalError {
    return this.#fail(error, doing)
  }

  /** A write or a sync failed: what of it is on disk nobody can know, so nothing more is written. Returns the error all get. */
  #fail(error: unknown, doing: string): WalError {
    if (this.#status === 'failed' || this.#status === 'closed') return this.#error ?? this.#refusal()
    const failure = failureOf(error, doing, this.store.directory)
    this.#error = failure
    this.#status = 'failed'
    this.#builder.cut()
    this.#marks.failed()
    this.#hold.end(failure)
    this.backlog.clear()
    this.#queue.rejectAll(failure)
    this.backlog.rejectWaiters(failure)
    this.#config.publisher.publishEvent('fail', { error: failure })
    this.#config.onChange()
    return failure
  }

  #refusal(): WalError {
    if (this.#status === 'failed') return this.#error!
    if (this.#status === 'open' && this.#hold.error !== undefined) return this.#hold.error
    return logClosed(this.store.directory)
  }

  // ---- close

  /**
   * Brings the log to its end: nothing more is accepted from the call on; what was accepted is committed, and everything is synced.
   * Then the mark is written, the manifest says that the log ended in order, and the files are closed. A paused log has one chance
   * left only where a try is under way: else what it holds is refused now. Where that, or the last commits, find no space, those
   * entries' promises reject with WAL_NO_SPACE, the half-written commit is cut off, and the log is closed all the same: nothing here
   * waits for anybody outside. A log that has failed is only let go of: what is wrong with it everybody was told.
   */
  async #close(): Promise<void> {
    const { status } = this
    if (this.#status === 'open') this.#status = 'closing'
    this.#hold.stopRetrying()
    if (status === 'paused' && !this.#hold.mayTry) this.#giveUpHeld(this.#hold.error!)
    this.backlog.rejectWaiters(this.#refusal())
    this.#syncs.stop()
    const error = status === 'failed' ? undefined : await this.#finalSync()
    await this.#syncs.idle()
    const isClean = this.#status !== 'failed' && !this.#writer.isUnfinished
    if (isClean) await this.store.publishMark(this.#marks.syncedIndex, 'now')
    const inOrder = await this.#letGo(isClean)
    this.#status = 'closed'
    this.#config.onChange()
    // A pause was heard of long ago; that the last entries found no space nobody could know.
    const told = error?.code === 'WAL_NO_SPACE' && status === 'paused' ? undefined : error
    if (told !== undefined || inOrder !== undefined) throw told ?? inOrder
  }

  async #finalSync(): Promise<WalError | undefined> {
    try {
      await this.between(() => this.syncCommitted())
      return undefined
    } catch (error) {
      return error instanceof WalError ? error : this.#fail(error, 'syncing')
    } finally {
      await this.#cutGivenUp()
    }
  }

  /** Where even that is refused the log is not closed in order: the next opening leaves the rest out. */
  async #cutGivenUp(): Promise<void> {
    if (this.#status === 'failed') return
    try {
      await this.#writer.cutUnfinished()
    } catch (error) {
      if (!isNoSpace(error)) this.#fail(error, 'cutting off an unfinished commit')
    }
  }

  /** Closes the files. Resolves with what went wrong that nobody was told yet. */
  async #letGo(isClean: boolean): Promise<WalError | undefined> {
    const hadFailed = this.#status === 'failed'
    try {
      await this.store.close(isClean)
      return this.#writer.isUnfinished && !hadFailed ? notInOrder(this.store.directory, undefined) : undefined
    } catch (error) {
      if (hadFailed) return undefined
      if (isNoSpace(error)) return notInOrder(this.store.directory, error)
      return this.#fail(error, 'closing')
    }
  }

  /** What a log holds that nobody can store any more: those who wait are told. */
  #giveUpHeld(error: WalError): void {
    this.#builder.cut()
    this.#marks.giveUp()
    this.#hold.end(error)
    this.backlog.clear()
    this.#queue.rejectWaiting(error)
    this.backlog.rejectWaiters(error)
  }
}
