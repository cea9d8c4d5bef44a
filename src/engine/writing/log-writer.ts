import type { HashedKey } from '../../codec/keys/hashed-key.js'
import type { PostingLog } from '../../codec/keys/posting-log.js'
import type { RotationValue } from '../../common/backend/admission.js'
import type { AcceptedEntries } from '../../common/backend/writer.js'
import { logClosed, WalError } from '../../common/errors.js'
import type { KeyIndex, ProducerChange } from '../../common/keys.js'
import type { ResolvedOptions } from '../../common/options.js'
import { isWorking, type LogStatus } from '../../common/status.js'
import type { IndexRange } from '../../common/types/reports.js'
import type { Clock } from '../../util/clock.js'
import { bestEffort } from '../../util/promises.js'
import { nextTurn, setImmediate } from '../../util/timers.js'
import { type Deferred, deferred, IndexWaiters, SharedWait } from '../../util/waiters.js'
import { truncationInProgress } from '../errors.js'
import type { EventPublisher } from '../event-publisher.js'
import { Admission } from './admission.js'
import { AppendConditions, type Assignment } from './append-conditions.js'
import { Backlog } from './backlog.js'
import type { CommitBuilder, CommitBuilderConfig } from './commit-builder.js'
import { DiskFullStall } from './disk-full-stall.js'
import { barrierRejected, isRecoverable, toFailure, writerViolation } from './errors.js'
import { HeadTruncator } from './head-truncator.js'
import { Linger } from './linger.js'
import { ProducerLimit } from './producer-limit.js'
import type { QueuedCommit } from './queued-commit.js'
import { CommitStatistics } from './statistics.js'
import { type TailTruncation, TailTruncator } from './tail-truncator.js'
import { type Obstacle, TASK_RULES, type TaskKind } from './task-kind.js'
import { Watermarks } from './watermarks.js'
import { isTask, type Task, WorkQueue } from './work-queue.js'

export interface LogWriterConfig<In> {
  /** Identifies the log in errors and log lines. */
  name: string
  clock: Clock
  publisher: EventPublisher
  /** The index must cover a commit once publishCommit() returns, and any other operation once its I/O resolves. */
  keyIndex: KeyIndex
  /** Hashes the keys of acceptedKeys(). */
  lookupKey: HashedKey
  options: ResolvedOptions<In, unknown>
  /** Called after the watermarks or the status have changed. */
  onChange: () => void
}

type TaskOptions = Pick<Task, 'mayPass'> & { signal?: AbortSignal | undefined }

/**
 * The write-side state machine of every backend. It runs the work queue, and implements backpressure, waiting, pausing,
 * failure and shutdown. `Admission` queues the entries, `HeadTruncator` and `TailTruncator` queue the truncations, and
 * subclasses supply the I/O.
 *
 * An append updates the in-memory state synchronously and then queues its I/O. The queue runs in call order, so the
 * outcome is the same whether or not the caller awaits each append. Entries that arrive during a write accumulate in the
 * next commit (group commit).
 *
 * TASK_RULES says which tasks may pass a commit that cannot be written.
 *
 *     open <-> suspended    The head of the queue waits for a gate or for retention. Callers still see 'open'.
 *     open <-> paused       A write found no space. A timer, resume() or an urgent task retries it until it succeeds.
 *     any ---> failed       The outcome of a write is unknown. Nothing more is written.
 *     any ---> closing ---> closed    A paused log makes a last try. What does not fit is discarded.
 */
export abstract class LogWriter<In, Commit extends QueuedCommit = QueuedCommit> {
  readonly name: string
  readonly watermarks: Watermarks
  readonly backlog: Backlog
  readonly conditions: AppendConditions
  readonly admission: Admission<In, Commit>
  readonly headTruncator: HeadTruncator
  readonly tailTruncator: TailTruncator
  abstract readonly builder: CommitBuilder<Commit>
  protected readonly queue = new WorkQueue<Commit>()
  protected readonly statistics = new CommitStatistics()
  /** Whether a commit or task is performing I/O. */
  protected isBusy = false
  /** Set by a backend that pays a sync for each commit. See #lingers(). */
  protected mayLinger = false
  readonly #config: LogWriterConfig<In>
  readonly #commitWaiters = new IndexWaiters()
  readonly #stall: DiskFullStall
  readonly #linger: Linger
  /** A failure and a pause are kept apart from this. See `status`. */
  #phase: 'open' | 'closing' | 'closed' = 'open'
  #failure: WalError | undefined
  #isRunning = false
  #isScheduled = false
  #idle: Deferred<void> | undefined
  /** The calls of suspendUntil() that still wait. A log that fills runs all of its leading gates at once. */
  #suspensions = 0
  #closing: Promise<void> | undefined
  /** Set from the close() of a paused log until the next item starts. A retry in flight may predate the return of space. */
  #owesLastTry = false
  /**
   * If set, close() runs no retention and no truncation with `keepHeld`. For example, a consumer with its own directory
   * may have paused the log and then closed. That ended its hold, so retention would delete what it has not processed.
   */
  wasPausedAtClose = false
  /** Why close() has discarded accepted operations. The queue is then empty, but no wait for them may succeed. */
  #discardError: WalError | undefined
  /** Why entries of submit() were discarded. They have no promise, so close() rejects with this. */
  #submitError: WalError | undefined

  constructor(config: LogWriterConfig<In>, lastIndex: number) {
    const { name, clock, publisher } = config
    const { encoding, highWaterMark, logger, retention } = config.options
    this.#config = config
    this.name = name
    this.watermarks = new Watermarks(name, lastIndex, () => this.storedFirstIndex)
    this.conditions = new AppendConditions({
      watermarks: this.watermarks,
      keyIndex: config.keyIndex,
      lookupKey: config.lookupKey,
      clock,
      producerLimit: new ProducerLimit(name, logger),
      deletesConsumed: retention?.deleteConsumed ?? false,
      acceptedKeys: () => this.acceptedKeys(),
      committed: index => this.committed(index),
      flush: () => this.flush(),
    })
    this.backlog = new Backlog(highWaterMark, () => publisher.publishEvent('drain'))
    this.#stall = new DiskFullStall({ name, clock, publisher, logger, runQueue: () => void this.#run() })
    this.#linger = new Linger(clock, () => this.#schedule())
    this.admission = new Admission(this, encoding)
    this.headTruncator = new HeadTruncator(this, clock, publisher)
    this.tailTruncator = new TailTruncator(this, publisher)
  }

  // ---- Backend I/O

  /** The first index in storage, ignoring queued head truncations. */
  protected abstract get storedFirstIndex(): number

  /**
   * Stores `head`, and optionally the commits that follow it, passing only waits. Reports the outcome by calling
   * completeCommit() for each in order, pause() or fail(). No write may be in flight when the promise resolves.
   */
  protected abstract writeCommits(head: Commit): Promise<void>

  /** Makes a stored commit readable. Called after the watermarks advance and before its appends resolve. */
  protected abstract publishCommit(commit: Commit): void

  /** Has every entry with a key from its first index on, which is at most that of the first queued entry. */
  protected abstract acceptedKeys(): PostingLog

  /** Makes all completed commits durable. */
  abstract syncStorage(): Promise<void>

  /** Durably makes `index` the first index, then deletes the data before it. */
  abstract truncateStorageHead(index: number, reason: 'retention' | 'truncate'): Promise<void>

  /**
   * Durably applies the truncation. Calls `takeEffect` with the term of the new last entry, in the same synchronous step
   * that switches reads to the new history. Rejects with a recoverable error only if it has changed nothing.
   */
  abstract truncateStorageTail(truncation: TailTruncation, takeEffect: (term: number) => void): Promise<void>

  /**
   * Queues a change that no entry carries, after the accepted entries. Resolves when it is stored as the `sync` policy
   * requires and the KeyIndex reflects it. Later appends are checked against it, so the log must fail if it is lost.
   */
  abstract queueProducerChange(change: ProducerChange): Promise<unknown>

  /** Called before entries with keys or a producer are queued. May queue a task that must precede them. */
  abstract prepareFor(assignment: Assignment): void

  /** Called before an entry with a `rotateBy` value is queued, once it has passed its conditions. Must not run user code. */
  abstract rotateIfChanged(value: RotationValue): void

  /** Runs a task. Calls pause() and resolves with 'paused' if it is the head of the queue and must wait for space. */
  protected abstract runTask(run: () => Promise<void>, isHead: boolean): Promise<'done' | 'paused'>

  /** Creates the WAL_NO_SPACE error of a paused log. */
  protected abstract noSpaceError(cause: unknown): WalError

  /** Whether the log pauses at `retention.maxBytes` for a holder that is advancing. */
  protected abstract isBackpressure(cause: unknown): boolean

  /** Throws what makes runTask() pause if the log is too full to accept entries, although none is waiting. */
  protected assertRoom(): void {}

  /** Records a clean shutdown if possible and releases storage. Resolves with an error that close() should report. */
  protected abstract closeStorage(): Promise<WalError | undefined>

  protected get builderConfig(): CommitBuilderConfig<Commit> {
    const { clock, options } = this.#config
    const { maxEntryBytes, maxBatchBytes } = options
    return { watermarks: this.watermarks, clock, maxEntryBytes, maxBatchBytes, enqueue: commit => this.enqueue(commit) }
  }

  // ---- Status

  get status(): LogStatus {
    if (this.#phase !== 'open') return this.#phase
    if (this.#failure !== undefined) return 'failed'
    return this.#stall.isPaused ? 'paused' : 'open'
  }

  get #hasEnded(): boolean {
    return this.#failure !== undefined || this.#phase === 'closed'
  }

  get failure(): WalError | undefined {
    return this.#failure
  }

  get pauseError(): WalError | undefined {
    return this.status === 'paused' ? this.statusError() : undefined
  }

  get isPauseRoutine(): boolean {
    const { error, hasRefused } = this.#stall
    return error !== undefined && !hasRefused && this.isBackpressure(error.cause)
  }

  get accepted(): AcceptedEntries {
    return this.builder
  }

  get removal(): Promise<void> | undefined {
    return this.headTruncator.removal
  }

  commitStats() {
    return { ...this.statistics.snapshot(), pendingBytes: this.backlog.bytes, pendingEntries: this.backlog.entries }
  }

  /** Throws unless the log is open and not paused. */
  assertOpen(): void {
    if (this.status !== 'open') throw this.statusError()
  }

  /** Like assertOpen(), but also throws during a tail truncation. It counts as a refused append if the log is paused. */
  assertAccepting(): void {
    if (this.backlog.isBlocked && isWorking(this)) throw truncationInProgress(this.name)
    if (this.#stall.isPaused) this.#stall.recordRefusal()
    this.assertOpen()
  }

  /** Explains why the log does not accept writes. */
  statusError(): WalError {
    if (this.#failure !== undefined && this.#phase !== 'closed') return this.#failure
    return this.status === 'paused' ? this.#stall.error! : logClosed(this.name)
  }

  // ---- Waiting

  /** Callers that wait for the same commit share one promise. The entry need not have been appended yet. */
  committed(index: number, signal?: AbortSignal, isPatient = false): Promise<void> {
    const { committedIndex, lastIndex } = this.watermarks
    if (index <= committedIndex) return Promise.resolve()
    const commit = this.queue.findCommit(index)
    if (commit !== undefined) return commit.waitShared(signal, isPatient)
    this.#linger.end()
    const isReachable = Number.isSafeInteger(index) && (isWorking(this) || index <= lastIndex)
    return isReachable ? this.#commitWaiters.wait(index, signal) : Promise.reject(this.#unreachable(index))
  }

  acknowledged(range: IndexRange, signal?: AbortSignal): Promise<IndexRange> {
    return this.queue.findCommit(range.lastIndex)!.wait(range, signal)
  }

  markSubmitted(index: number): void {
    this.watermarks.submitted(index)
    this.builder.openCommit?.hurry()
  }

  hurry(): void {
    this.builder.openCommit?.hurry()
    this.#linger.end()
  }

  async durable(index: number, signal?: AbortSignal): Promise<void> {
    const { watermarks } = this
    if (index <= watermarks.durableIndex) return
    if (index > watermarks.lastIndex) throw this.#unreachable(index)
    await this.committed(index, signal)
    if (index > watermarks.durableIndex) await this.syncCommitted()
  }

  /** Like sync(), but does not wait for commits that lack space. */
  syncCommitted(): Promise<void> {
    return this.queueTask('sync-committed', () => this.syncStorage())
  }

  resolveCommittedSyncs(): void {
    this.queue.resolveCommittedSyncs()
  }

  #unreachable(index: number): WalError {
    if (!isWorking(this)) return this.#failure ?? logClosed(this.name)
    const { lastIndex } = this.watermarks
    const message = `Cannot wait for entry ${index}: the last appended index is ${lastIndex}.`
    return new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, lastIndex })
  }

  get expectedAppends(): Promise<unknown> | undefined {
    return this.status === 'open' ? this.backlog.expected : undefined
  }

  expectAppends(ready: Promise<void>): void {
    this.backlog.expect(ready)
    void ready.then(() => this.status === 'open' && this.backlog.notifyIfDrained())
  }

  drained(signal?: AbortSignal): Promise<void> {
    if (!isWorking(this)) return Promise.reject(this.statusError())
    if (this.backlog.needsDrain) this.hurry()
    return this.#stall.isPaused || this.backlog.needsDrain ? this.backlog.wait(signal) : Promise.resolve()
  }

  /** Resolves when all earlier operations have completed. */
  flush(): Promise<void> {
    return this.#waitForAccepted('flush', () => Promise.resolve())
  }

  /** Resolves when all earlier operations are durable. */
  sync(signal?: AbortSignal): Promise<void> {
    return this.#waitForAccepted('sync', () => this.syncStorage(), signal)
  }

  /** A loss is reported even after close(), so WAL_CLOSED from this wait means that nothing was discarded. */
  #waitForAccepted(kind: 'flush' | 'sync', run: Task['run'], signal?: AbortSignal): Promise<void> {
    const error = this.#failure ?? this.#discardError
    return error === undefined ? this.queueTask(kind, run, { signal }) : Promise.reject(error)
  }

  /** Call this after the watermarks or the status have changed. */
  notify(): void {
    this.#commitWaiters.resolveUpTo(this.watermarks.committedIndex)
    this.#config.onChange()
  }

  // ---- The queue

  /**
   * Runs a task after all earlier operations, unless the rules of its kind let it overtake them.
   *
   * A wait leaves the commit open, or each caller would get a write and an fsync of its own. Like an append, the caller
   * therefore shares the outcome of that whole commit. Any other task also runs before all later operations.
   */
  queueTask(kind: TaskKind, run: Task['run'], { signal, mayPass }: TaskOptions = {}): Promise<void> {
    if (this.#hasEnded) return Promise.reject(this.statusError())
    const task = { kind, run, done: new SharedWait(), mayPass }
    const { role, isUrgent } = TASK_RULES[kind]
    if (isUrgent ? this.#isQueueBlocked : role === 'wait' && this.#isPausedWithoutWork) {
      this.queue.pushUrgent(task)
      this.#schedule()
    } else if (role === 'wait') {
      const shared = this.#sharedWait(kind)
      if (shared !== undefined) return shared.wait(signal)
      this.enqueue(task)
    } else {
      this.builder.closeCommit()
      this.enqueue(task)
    }
    return task.done.wait(signal)
  }

  /**
   * Callers share a wait that has not started, so aborted calls do not pile up in a paused log. Only the last item of
   * the queue qualifies, because an earlier one would not follow all earlier operations.
   */
  #sharedWait(kind: TaskKind): SharedWait | undefined {
    const last = this.queue.items.at(-1)
    const mayHaveStarted = this.isBusy && last === this.queue.head
    return last !== undefined && isTask(last) && last.kind === kind && !mayHaveStarted ? last.done : undefined
  }

  /** Whether the log is full, but has written everything that it accepted. See pause(). */
  get #isPausedWithoutWork(): boolean {
    const isNoWork = (item: Commit | Task) => isTask(item) && TASK_RULES[item.kind].role === 'delay'
    return this.status === 'paused' && this.queue.items.every(isNoWork)
  }

  /** See `LogControl`. The queue is suspended, and not blocked, because `ready` may need a sync. */
  writeAfter(ready: Promise<void>): void {
    // The later appends report why the log has ended.
    void bestEffort(this.queueTask('gate', async () => this.suspendUntil(() => ready, 'gate')))
  }

  /** Unlike `status`, this still shows the pause during the last try of close(). */
  protected get isPaused(): boolean {
    return this.#stall.isPaused
  }

  /** Whether queued commits wait for space, or behind writeAfter(). */
  get #isQueueBlocked(): boolean {
    return this.#stall.isPaused || this.#suspensions > 0
  }

  /** Runs a task that may free space. If the log is paused, also waits for the retry that follows. */
  async freeSpace(run: () => Promise<void>): Promise<void> {
    const { isPaused } = this.#stall
    await this.queueTask('maintenance', run)
    if (isPaused) await bestEffort(this.resume())
  }

  protected enqueue(item: Commit | Task): void {
    if (!isTask(item)) this.backlog.addCommit()
    this.queue.push(item)
    this.#schedule()
  }

  #schedule(): void {
    if (this.#isRunning || this.#isScheduled) return
    this.#isScheduled = true
    setImmediate(() => {
      this.#isScheduled = false
      void this.#run()
    })
  }

  get #mayWrite(): boolean {
    return this.#stall.mayWrite && this.#suspensions === 0
  }

  /**
   * Leaves the head in the queue and retries it after `ready`, which must not reject. Unlike a pause, this is invisible
   * to callers. Tasks that may overtake run in the meantime.
   */
  protected suspendUntil(ready: () => Promise<void>, obstacle: Obstacle): void {
    this.#suspensions++
    this.queue.promoteTasks(obstacle)
    void ready().then(() => {
      this.#suspensions--
      this.#schedule()
    })
  }

  /** Processes the queue until it is empty or paused. Never rejects. */
  async #run(): Promise<void> {
    if (this.#isRunning) return
    this.#isRunning = true
    const { queue } = this
    for (let item = queue.next(this.#mayWrite); item !== undefined; item = queue.next(this.#mayWrite)) {
      if (!isTask(item) && this.#lingers(item)) break
      this.isBusy = true
      this.#owesLastTry = false
      try {
        await (isTask(item) ? this.#processTask(item) : this.writeCommits(item))
      } catch (error) {
        this.failWhile('writing', error)
      }
      this.isBusy = false
      // Callers that were just acknowledged often append again at once. Yield so that they join the open commit.
      // Blocking I/O never yields, so a queue that callers keep filled would starve timers and signals.
      const mustYield = queue.head === this.builder.openCommit || this.#config.options.blocking
      if (queue.head !== undefined && mustYield) await nextTurn()
    }
    this.#isRunning = false
    this.#idle?.resolve()
    this.#idle = undefined
  }

  /**
   * Whether `commit`, which is next, collects more entries first. Only write streams may have entries in it, and nothing
   * may wait for it: no caller, no later item of the queue, and no backpressure. Readers use hurry().
   */
  #lingers(commit: Commit): boolean {
    const isAlone = commit === this.builder.openCommit && this.queue.items.length === 1
    const isAwaited = commit.demand !== 'patient' || this.#commitWaiters.size > 0 || this.backlog.isAwaited
    if (this.mayLinger && isAlone && !isAwaited && !this.#stall.isPaused && this.#linger.delay()) {
      commit.onUrgent = this.#linger.end
      return true
    }
    commit.onUrgent = undefined
    this.#linger.commitStarted()
    return false
  }

  /** Resolves when the queue has stopped running. A failure rejects the running item at once, but cannot stop its I/O. */
  async idle(): Promise<void> {
    while (this.#isRunning || this.#isScheduled) {
      this.#idle ??= deferred()
      await this.#idle.promise
    }
  }

  async #processTask(task: Task): Promise<void> {
    const isHead = task === this.queue.head
    try {
      if ((await this.runTask(task.run, isHead)) === 'paused') return
      this.queue.done(task)
      task.done.resolve()
      if (isHead) this.#endPause()
      // Urgent tasks may have freed space. A failed retry is reported by its 'pause' event.
      else if (!this.queue.hasUrgent) void bestEffort(this.resume())
    } catch (error) {
      this.queue.done(task)
      task.done.reject(isRecoverable(error) ? error : this.failWhile('writing', error))
      // The log was waiting to run this task. If space is still short, the next write pauses it again.
      if (isHead) this.#endPause()
    }
  }

  protected assertNextCommit({ firstIndex, count }: Commit): void {
    const { committedIndex } = this.watermarks
    if (firstIndex === committedIndex + 1) return
    const problem = `the next commit has ${count} entries starting at ${firstIndex}, but the last written index is ${committedIndex}`
    throw writerViolation(this.name, problem, { firstIndex, lastIndex: committedIndex })
  }

  /** Acknowledges the oldest queued commit. This is synchronous, so no caller sees the watermarks and the readers disagree. */
  protected completeCommit(commit: Commit): void {
    const { clock, publisher } = this.#config
    const { firstIndex, bytes, count } = commit
    // A commit without entries holds a producer change.
    const lastIndex = count === 0 ? 0 : commit.lastIndex
    if (count > 0) this.watermarks.committed(firstIndex, lastIndex)
    const durationMs = clock.monotonic() - commit.acceptedAt
    this.#endPause()
    this.backlog.removeCommit(bytes, count)
    if (count > 0) this.statistics.committed(count, bytes, durationMs)
    this.publishCommit(commit)
    this.conditions.committed(lastIndex)
    this.queue.done(commit)
    commit.release()
    commit.resolve()
    this.backlog.notifyIfDrained()
    this.notify()
    if (count > 0) publisher.publishEvent('commit', { firstIndex, lastIndex, bytes, durationMs })
  }

  // ---- Pause, failure and shutdown

  /**
   * Keeps the queue in memory until there is space. A closing log cannot wait, so it discards the queue. A barrier is
   * rejected, as it is on a log that is already paused, because it may be the only thing that would free space.
   *
   * Invariant: the queue of a paused log has a head. Only the outcome of the head ends a pause and settles a retry.
   */
  protected pause(cause: unknown): 'paused' {
    if (this.#failure !== undefined) return 'paused'
    const error = this.noSpaceError(cause)

    const { isBarrierNext } = this.queue
    this.queue.takeBarrier()?.done.reject(barrierRejected(error))
    if (isBarrierNext) {
      // Only the barrier lacked space, so no entry is waiting.
      this.#endPause()
      return 'paused'
    }

    // A closing log emits no 'pause', because it would reject the calls with which a listener frees space.
    if (isWorking(this)) this.#stall.pause(error, this.isBackpressure(cause))
    if (this.#owesLastTry) this.#startLastTry()
    else if (this.#phase === 'closing') this.#closeWithoutSpace(error)
    this.queue.promoteTasks('space')
    if (isWorking(this)) {
      // The queue may have been empty, or held only tasks that have just become urgent.
      if (this.queue.head === undefined) void bestEffort(this.queueTask('room', async () => this.assertRoom()))
      this.headTruncator.truncateCommittedPart()
    }
    this.#config.onChange()
    return 'paused'
  }

  /** Retries the head of the queue, with the same entries and indexes. Rejects with WAL_NO_SPACE if it fails again. */
  resume(): Promise<void> {
    return isWorking(this) ? this.#stall.retry() : Promise.resolve()
  }

  #endPause(): void {
    if (!this.#stall.isPaused) return
    this.#stall.clear()
    if (isWorking(this)) this.#stall.reportResume()
    this.#config.onChange()
    this.backlog.notifyIfDrained()
  }

  /** Stops the log permanently and rejects everything pending. Returns the first failure. */
  fail(failure: WalError): WalError {
    if (this.#hasEnded) return this.#failure ?? this.statusError()
    this.#failure = failure
    this.watermarks.failed()
    this.queue.rejectUrgent(failure)
    this.#discardQueue(failure)
    this.#config.options.logger.error({ directory: this.name, error: failure }, 'log failed, appends are rejected')
    this.#config.publisher.publishEvent('fail', { error: failure })
    this.notify()
    return failure
  }

  failWhile(operation: string, error: unknown): WalError {
    return this.fail(toFailure(error, operation, this.name))
  }

  /** If there is still no space, pause() discards the queue, which reports the error to every caller. */
  #startLastTry(): void {
    this.#owesLastTry = true
    void bestEffort(this.#stall.retry())
  }

  /** Nobody awaits the entries of an aborted stream, so their loss would otherwise go unnoticed. */
  #closeWithoutSpace(error: WalError): void {
    const { entries } = this.backlog
    if (entries > 0 || this.conditions.hasQueuedProducers) this.#discardError = error
    this.#discardQueue(error)
    if (entries > 0)
      this.#config.options.logger.error(
        { directory: this.name, entries, error },
        'closed without space, entries discarded',
      )
  }

  #discardQueue(reason: WalError): void {
    if (this.watermarks.hasUncommittedSubmit) this.#submitError ??= reason
    this.builder.closeCommit()
    this.watermarks.discardPending()
    this.#stall.abort(reason)
    this.#linger.cancel()
    this.backlog.clear()
    this.queue.rejectItems(reason)
    this.#commitWaiters.rejectAll(reason)
    this.backlog.rejectWaiters(reason)
  }

  /**
   * Stops accepting entries, commits and syncs the queue, and closes storage. Never waits for space: a paused log
   * tries once more, and entries that still do not fit are rejected with WAL_NO_SPACE. A failed log only releases its resources.
   * Rejects if it or a failure has discarded entries of submit(), because no other promise would.
   */
  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    const { status } = this
    this.#phase = 'closing'
    this.#stall.stopRetrying()
    this.#commitWaiters.rejectAbove(this.watermarks.lastIndex, this.statusError())
    this.backlog.rejectWaiters(this.#stall.error ?? this.statusError())
    if (status === 'paused') {
      this.wasPausedAtClose = true
      this.#startLastTry()
      // The sync must not be discarded with the queue. It also waits for urgent tasks, and reports a failure.
      await bestEffort(this.flush())
    }
    let syncError: WalError | undefined
    try {
      if (status !== 'failed') await this.queueTask('sync', () => this.syncStorage())
    } catch (error) {
      // If the log was already paused, the lack of space has been reported.
      if (status !== 'paused' || (error as WalError).code !== 'WAL_NO_SPACE') syncError = error as WalError
    }
    const closeError = await this.closeStorage()
    this.#phase = 'closed'
    this.notify()
    const error = syncError ?? this.#submitError ?? closeError
    if (error !== undefined) throw error
  }
}
