import { logSeed } from '../codec/record/checksum.js'
import { WalError } from '../core/errors.js'
import { applyProducerChange, type ProducerChange, type ProducerStates } from '../core/keys.js'
import { LogWriter, type LogWriterConfig } from '../log/writing/log-writer.js'
import type { TailTruncation } from '../log/writing/watermarks.js'
import { isTask, type Task } from '../log/writing/work-queue.js'
import { systemClock } from '../util/clock.js'
import { nextTurn, setImmediate } from '../util/timers.js'
import { type Deferred, deferred } from '../util/waiters.js'
import { type ControlRecord, NO_PRODUCERS, startEpoch } from './control.js'
import { describeCause, isOutOfSpace, isPermissionDenied, isRejection, isRetryable } from './errors.js'
import { Frame, INHERITED_TERM, type LogEnd } from './frame.js'
import { FrameBuilder, type PendingFrames } from './frame-builder.js'
import type { FrameSource } from './frame-source.js'
import type { StreamKeyIndex } from './stream-key-index.js'
import type { StreamStore, Write } from './stream-store.js'

export interface JetStreamWriterConfig<In> extends LogWriterConfig<In> {
  store: StreamStore
  frames: FrameSource
  keyIndex: StreamKeyIndex
  frameBytes: number
  onTailTruncated: () => void
  /** Runs after the last commit and before the log is marked as closed. */
  beforeClose: () => Promise<void>
}

/** A commit that is not full is sent only if fewer writes than this are in flight. Otherwise it keeps filling. */
const EAGER_WRITES = 2

/** Writes a log to a JetStream stream. Commits are pipelined. Truncations run alone, as control records. */
export class JetStreamWriter<In> extends LogWriter<In, PendingFrames> {
  protected readonly builder: FrameBuilder
  readonly #config: JetStreamWriterConfig<In>
  readonly #store: StreamStore
  /** The first commits of the queue. */
  readonly #inFlight: { commit: PendingFrames; write: Write; end: LogEnd }[] = []
  #isPipelineOpen = false
  #isSendScheduled = false
  #isKeyUseQueued = false
  /** Set while writes are held back so that another process can take over. */
  #yielding: Deferred<void> | undefined
  /** Set once a takeover is known. The log fails with it when no write is left whose outcome is open. */
  #displacement: WalError | undefined
  #pauseCause: unknown
  #ownershipCheck: Promise<void> | undefined

  constructor(config: JetStreamWriterConfig<In>) {
    const { store, frameBytes } = config
    const { control, end } = store.state
    super(config, end.nextIndex - 1)
    this.#config = config
    this.#store = store
    const limits = { logSeed: logSeed(control.logId), frameBytes, messageBytes: store.messageBytes }
    this.builder = new FrameBuilder(this.builderConfig, end.lastTerm, limits)
  }

  protected get storedFirstIndex(): number {
    return this.#store.state.control.firstIndex
  }

  // ---- Commit

  /**
   * Publishes commits until the queue is empty or reaches a task, and completes them in order. After an error nothing
   * new is sent until the outcome of every write in flight is known.
   */
  protected async writeCommits(): Promise<void> {
    const store = this.#store
    try {
      await this.#waitUntilWritable()
      if (this.status === 'paused') {
        if (store.isPurgePending && (await this.#isLeaderReachable())) await store.purgeOrWarn()
        if (!(await this.#isLeaderReachable())) return void this.pause(this.#pauseCause)
      }
      if (!store.acceptsEntries) await store.prepareForEntries()
      this.#isPipelineOpen = true
      for (this.#send(); this.#inFlight.length > 0; this.#send()) {
        const { commit, write, end } = this.#inFlight[0]!
        const error = await write.response
        if (error !== undefined && this.failure === undefined) {
          this.#isPipelineOpen = false
          // The client assigns a denial to the oldest request for its subject. If it was meant for a later write, that
          // one times out, which marks this one as uncertain.
          if (isPermissionDenied(error)) await Promise.all(this.#inFlight.map(({ write }) => write.response))
          await store.recover(write, error)
        }
        if (this.failure !== undefined) return
        this.assertNextCommit(commit)
        this.#pauseCause = undefined
        store.advance(write, end)
        this.completeCommit(commit)
        this.#inFlight.shift()
      }
    } catch (error) {
      this.#isPipelineOpen = false
      if (!(error instanceof WalError)) throw error
      if (!isOutOfSpace(error)) return void this.fail(error)
      await Promise.all(this.#inFlight.map(({ write }) => write.response))
      this.#pauseCause = error.cause ?? error
      this.pause(this.#pauseCause)
    } finally {
      this.#isPipelineOpen = false
      this.#inFlight.length = 0
      this.#failSoonIfDisplaced()
    }
  }

  /**
   * A full cluster has no leader, and servers restart when their limit is raised. An unanswered retry would fail the
   * log with WAL_OUTCOME_UNKNOWN, so a paused log does not send one.
   */
  #isLeaderReachable(): Promise<boolean> {
    return this.#store.stream.info().then(
      () => true,
      error => !isRetryable(error),
    )
  }

  protected override enqueue(item: PendingFrames | Task): void {
    super.enqueue(item)
    if (!this.#isPipelineOpen || this.#isSendScheduled) return
    this.#isSendScheduled = true
    setImmediate(() => {
      this.#isSendScheduled = false
      this.#send()
    })
  }

  #send(): void {
    const inFlight = this.#inFlight
    const { state, stream } = this.#store
    if (!this.#isPipelineOpen || this.#yielding || this.#displacement || this.queue.hasUrgent) return
    const window = this.status === 'paused' ? 1 : state.control.writer.maxInFlight
    while (inFlight.length < window) {
      const commit = this.queue.items[inFlight.length]
      if (commit === undefined || isTask(commit)) return
      const previous = inFlight.at(-1)
      // Atomic batches are sent alone, which keeps every expected sequence within the window that fencing skips.
      if (previous !== undefined && (commit.frames.length > 1 || previous.commit.frames.length > 1)) return
      if (commit === this.builder.openCommit) {
        if (inFlight.length >= EAGER_WRITES && !this.backlog.needsDrain) return
        this.builder.closeCommit()
      }
      const { messages, end } = commit.seal(previous?.end ?? state.end, state.control.epochs.at(-1)!.id)
      const write = this.#store.send(stream.subjects.entries, messages, state.lastSeq + inFlight.length)
      inFlight.push({ commit, write, end })
    }
  }

  protected publishCommit(commit: PendingFrames): void {
    const { messages, afterSeq } = this.#inFlight[0]!.write
    this.watermarks.synced(commit.lastIndex)
    for (const [i, bytes] of messages.entries()) {
      const frame = new Frame(afterSeq + 1 + i, bytes)
      this.#config.frames.cache.add(frame)
      this.#config.keyIndex.add(frame)
    }
    this.#store.announce()
  }

  /** An acknowledged commit is already as durable as the servers make it. */
  protected async syncStorage(): Promise<void> {}

  protected async runTask(run: () => Promise<void>): Promise<'done'> {
    await run().finally(() => this.#failSoonIfDisplaced())
    return 'done'
  }

  protected noSpaceError(reason: unknown): WalError {
    const message = `No space left for ${this.name}: ${describeCause(reason)}. ${this.backlog.entries} entries are waiting in memory. Call truncateBefore(), or raise the limit and call resume().`
    // Has the same code as a full disk, so that one handler works for both backends.
    const cause = Object.assign(new Error(`ENOSPC: ${describeCause(reason)}`, { cause: reason }), { code: 'ENOSPC' })
    return new WalError('WAL_NO_SPACE', message, { cause })
  }

  // ---- Keys and producers

  /** Before the first keyed entry is stored, the control record must tell readers to build the key index. */
  protected prepareFor(): void {
    if (this.#isKeyUseQueued || this.#store.state.control.producers !== undefined) return
    this.#isKeyUseQueued = true
    const markKeyUse = async () => {
      const { producers = NO_PRODUCERS } = this.#store.state.control
      await this.#storeControl({ producers }).catch((error: WalError) => this.fail(error))
    }
    // The append reports a failure.
    this.runInOrder(markKeyUse).catch(() => undefined)
  }

  protected queueProducerChange(change: ProducerChange): Promise<void> {
    return this.runInOrder(async () => {
      const states = new Map(this.#config.keyIndex.producersAt(this.watermarks.writtenIndex))
      applyProducerChange(states, change)
      await this.#storeProducers(states).catch(error => Promise.reject(this.failWhile('storing producers', error)))
    })
  }

  async #storeProducers(states: ProducerStates): Promise<void> {
    if (states.size === 0 && this.#store.state.control.producers === undefined) return
    await this.#storeControl({ producers: this.#config.keyIndex.historyWith(states) })
    this.#store.announce()
  }

  // ---- Takeover

  yieldFor(durationMs: number): void {
    if (this.#yielding !== undefined) return
    const yielding = deferred<void>()
    const cancelTimer = systemClock.setTimer(
      () => yielding.resolve(),
      Math.min(durationMs, this.#store.stream.session.timeoutMs),
      { keepAlive: true },
    )
    this.#yielding = yielding
    void yielding.promise.then(() => {
      cancelTimer()
      this.#yielding = undefined
    })
  }

  async #waitUntilWritable(): Promise<void> {
    if (this.#yielding !== undefined) await this.#yielding.promise
    const error = this.failure ?? this.#displacement
    if (error !== undefined) throw error
  }

  /** Asks the leader whether another writer has taken over. If so, rejects and arranges for the log to fail. */
  assertOwnership(): Promise<void> {
    this.#ownershipCheck ??= this.#checkOwnership().finally(() => {
      this.#ownershipCheck = undefined
    })
    return this.#ownershipCheck
  }

  async #checkOwnership(): Promise<void> {
    this.#displacement ??= await this.#store.checkOwnership()
    if (this.#displacement === undefined) return
    this.#yielding?.resolve()
    this.#failSoonIfDisplaced()
    throw this.#displacement
  }

  /** A write in flight may have been stored before the takeover, so it must not be rejected as fenced from here. */
  #failSoonIfDisplaced(): void {
    const error = this.#displacement
    if (error !== undefined) setImmediate(() => !this.isBusy && this.status !== 'closing' && this.fail(error))
  }

  // ---- Truncation

  /** Removes the entries before `index` for retention, unless the epoch in which it was computed has ended. */
  removeExpired(index: number, epochId: string): Promise<boolean> {
    const choose = (maxIndex: number) => {
      const isCurrent = this.#store.state.control.epochs.at(-1)!.id === epochId
      const target = Math.min(index, maxIndex)
      return isCurrent && target > this.storedFirstIndex ? target : undefined
    }
    return this.applyRetention(choose, target => this.truncateHead(target))
  }

  /** The record names the first message to keep, so the purge can be repeated safely at any later time. */
  protected async truncateStorageHead(firstIndex: number): Promise<void> {
    const frame = firstIndex < this.#store.state.end.nextIndex ? await this.#findFirstKept(firstIndex) : undefined
    const producers = this.#config.keyIndex.historyFrom(firstIndex)
    await this.#storeControl({
      firstIndex,
      producers,
      ...(frame && { firstSeq: frame.seq, firstOffset: frame.startOffset }),
    })
    this.#config.onChange()
    this.#store.announce()
    await this.#store.purge().catch(error => {
      // The truncation is stored, so an outage does not fail it. A refusal does, or space would never be freed.
      if (isRejection(error)) throw error
      this.#store.warnPurgeFailed(error)
    })
  }

  /** Undefined if that entry is lost. The purge is then left to a later truncation. */
  #findFirstKept(index: number): Promise<Frame | undefined> {
    return this.#config.frames.findOnLeader(index).catch((error: WalError) => {
      if (error.code !== 'WAL_CORRUPT') throw error
      return undefined
    })
  }

  protected async truncateStorageTail({ side, index }: TailTruncation): Promise<number> {
    const { control, end } = this.#store.state
    const nextIndex = index + 1
    const history = side === 'reset' ? control.producers && NO_PRODUCERS : control.producers
    const isEmpty = side === 'reset' || index < control.firstIndex
    const lastTerm = isEmpty ? 0 : (await this.#config.frames.find(index)).termOf(index)
    await this.#storeControl({
      end: { ...end, nextIndex, lastTerm },
      producers: history && { ...history, edits: history.edits.filter(edit => edit.index <= index) },
      epochs: startEpoch(control.epochs, nextIndex),
      ...(side === 'reset' && { firstIndex: nextIndex, resetCount: control.resetCount + 1 }),
    })
    this.#config.onTailTruncated()
    return lastTerm
  }

  protected async finishTailTruncation({ index }: TailTruncation): Promise<void> {
    this.#store.announce()
    await (index < this.storedFirstIndex ? this.#store.purgeOrWarn() : nextTurn())
  }

  protected readTerm(): number {
    return INHERITED_TERM
  }

  async #storeControl(change: Partial<ControlRecord>): Promise<void> {
    try {
      await this.#waitUntilWritable()
      const { stream } = this.#store
      if (this.status === 'paused') await stream.session.retry('truncating', () => stream.info())
      await this.#store.assertSameHistory()
      await this.#store.storeControl(change)
    } catch (error) {
      const isFatal = error instanceof WalError && error.code !== 'WAL_IO' && error.code !== 'WAL_NO_SPACE'
      throw isFatal ? this.fail(error) : error
    }
  }

  // ---- Shutdown

  protected async closeStorage(): Promise<WalError | undefined> {
    this.#yielding?.resolve()
    const error = await this.#config.beforeClose().catch((cause: WalError) => cause)
    // Without this record, the next writer only has to fence this one and reports an unclean shutdown.
    const isOwner = this.failure === undefined && this.#displacement === undefined
    if (isOwner && (this.#pauseCause === undefined || (await this.#isLeaderReachable())))
      await this.#store
        .assertSameHistory()
        .then(() => this.#store.publishControl({ isClosed: true }))
        .catch(() => undefined)
    return error ?? undefined
  }
}
