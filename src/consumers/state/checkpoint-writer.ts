import { logClosed, WalError } from '../../common/errors.js'
import type { Position } from '../../common/position.js'
import { lacksDescriptor } from '../../common/shortage.js'
import { bestEffort } from '../../util/promises.js'
import type { Checkpoint } from './checkpoint.js'
import { DurableLimit, type DurableLimitConfig } from './durable-limit.js'
import type { StoredRecord } from './stored-record.js'
import type { WriteQueue } from './write-queue.js'

export interface CheckpointWriterConfig extends DurableLimitConfig {
  /** Set for the log's writer. Rejects if another one has taken the log over. */
  confirmOwnership?: (() => Promise<void> | undefined) | undefined
  /** Whether another process may be using the file, because it is in a `directory` and no handle is open. */
  isHandedOver: () => boolean
  /** Called when a new position is durable. */
  onStored: (index: number) => void
}

/**
 * Brings the store up to the `Checkpoint` in memory, and handles the writes that fail.
 *
 * A write never changes the position in memory, even if it fails. #onError() decides whether it is retried, and
 * `WriteQueue` decides when. Retries stop at end(). They also stop at close() if another process may continue the consumer.
 * Every operation on the store goes through the queue.
 */
export class CheckpointWriter {
  /** See `RunHooks.beforeCheckpoint`. */
  beforeWrite: (() => Promise<void>) | undefined
  /** The error of the last write, if it failed. */
  error: unknown
  readonly #checkpoint: Checkpoint
  readonly #stored: StoredRecord
  readonly #queue: WriteQueue
  readonly #durable: DurableLimit
  readonly #config: CheckpointWriterConfig
  /** Set while a file that is handed over must not be written. See close(). */
  #closeError: unknown

  constructor(checkpoint: Checkpoint, stored: StoredRecord, queue: WriteQueue, config: CheckpointWriterConfig) {
    this.#checkpoint = checkpoint
    this.#stored = stored
    this.#queue = queue
    this.#durable = new DurableLimit(config)
    this.#config = config
  }

  /** Stores the current position now, syncing the log first if necessary. Does nothing once the log is closed. */
  flush(): Promise<void> {
    return this.#queue.flush(() => this.#write(this.#checkpoint.progress))
  }

  /** Stores the position now, and each later one without waiting for the interval. end() reports an error that lasts. */
  hurry(): void {
    this.#queue.ignoresInterval = true
    void bestEffort(this.flush())
  }

  /** Like flush(), but rejects if the log was closed or the consumer deleted before the position was stored. */
  async commit(): Promise<void> {
    if (this.#checkpoint.progress === undefined) return
    await this.flush()
    const { location, position } = this.#stored
    if (this.#queue.hasEnded && this.#checkpoint.current !== position)
      throw logClosed(this.#config.log.name, `The checkpoint in ${location} was not updated.`)
    if (position === undefined)
      throw new WalError('WAL_CLOSED', `The checkpoint in ${location} was not stored: the consumer was deleted.`)
    if (this.needsSync) await this.sync()
  }

  /** Stops a run after a failed write. A burst of connections can take every descriptor, so the run outlasts that retry. */
  throwIfFailed(): void {
    if (this.error !== undefined && !lacksDescriptor(this.error)) throw this.error
  }

  /** With sync(), this is what retention needs. See `RetentionHold.checkpoint`. */
  get needsSync(): boolean {
    return this.#stored.needsSync
  }

  /** Makes the stored position durable, if it was only read from a file. */
  sync(): Promise<void> {
    return this.#queue.run(async () => {
      if (!this.needsSync) return
      if (this.#queue.hasEnded)
        throw logClosed(this.#config.log.name, `The checkpoint in ${this.#stored.location} was not synced.`)
      await this.#stored.sync()
      // The consumer may not be open, and then nothing else would close the file.
      await this.#stored.release()
    })
  }

  /**
   * Whether power loss can undo more than what follows the stored position. That is so until `beforeWrite` has succeeded,
   * at first and after a seek back, as for a restored view.
   */
  get lacksSyncedPosition(): boolean {
    if (this.beforeWrite === undefined) return false
    return this.#stored.position === undefined || this.#checkpoint.unstoredSeek.hasRewind
  }

  /** Stops calling `beforeWrite`. The progress that it has not covered can then never be stored, so that is given up. */
  endBeforeWrite(): void {
    this.beforeWrite = undefined
    this.#checkpoint.dropUnstoredProgress()
  }

  /** Forgets the errors of an earlier reader, whose cause may be gone, and retries a failed write. */
  clearErrors(): void {
    if (this.error !== undefined) this.#queue.planAfterChange()
    this.error = undefined
    this.#checkpoint.setFailure(undefined)
  }

  /**
   * Rejects if the log's writer has been fenced, because the consumers of its successor may then overwrite what it has
   * stored. The check is queued, so that it ends before close() releases the lock.
   */
  confirmOwnership(): Promise<void> {
    return this.#queue.run(async () => {
      if (!this.#queue.hasEnded) await this.#config.confirmOwnership?.()
    })
  }

  /**
   * For a shared store. Resolves to the error with which a write would fail, if another process has changed the checkpoint.
   * The cache can be wrong about that, for example after a lost acknowledgment, so a conditional write decides. Never rejects.
   */
  async findConflict(): Promise<unknown> {
    // A reader that is still starting adopts the position of another process instead.
    const hasStarted = () => this.#stored.position !== undefined && !this.#checkpoint.mayBeOutdated
    await this.#queue.run(async () => {
      if (this.#queue.hasEnded || !hasStarted()) return
      this.#stored.refreshIfStale()
      // #write() keeps the error.
      if (this.#stored.isOutdated) await bestEffort(this.#write(this.#durablePosition(), true))
    })
    return hasStarted() && isConflict(this.error) ? this.error : undefined
  }

  /** Deletes the checkpoint from the store, and then from memory. */
  remove(): Promise<void> {
    return this.#queue.run(async () => {
      await this.#stored.remove()
      this.#queue.cancel()
      this.#checkpoint.adoptStored()
      this.#checkpoint.unstoredSeek.position = undefined
      this.error = undefined
    })
  }

  /**
   * Flushes and closes the file. A later write reopens it.
   *
   * If that fails, it is retried, unless another process may continue the consumer. In a shared store, a retry could stop
   * that process with a conflict. In a `directory`, it could undo a seek, so every write before end() fails
   * until reopen().
   */
  async close(): Promise<void> {
    try {
      await this.flush()
    } catch (error) {
      // The position stays in memory. If it were given up, consume() with retry() would skip entries.
      const isHandedOver = this.#config.isHandedOver()
      if (isHandedOver) this.#closeError = error
      if (isHandedOver || this.#stored.isShared) this.#queue.cancel()
      throw error
    } finally {
      await this.#queue.run(() => this.#stored.release())
    }
  }

  reopen(): void {
    this.#closeError = undefined
  }

  /** The final write, while the log closes. A failed log cannot sync, so this stops at the durable index. */
  end(): Promise<void> {
    return this.#queue.run(async () => {
      const { current, unstoredSeek: seek } = this.#checkpoint
      try {
        if (seek.position && this.#durable.isAhead(seek.position)) seek.position = undefined
        // The last try after a failed close(), unless another process has moved the checkpoint since.
        if (this.#closeError !== undefined && !this.#stored.hasOtherThan(current)) this.reopen()
        await this.#write(this.#durablePosition())
      } finally {
        this.#queue.end()
        await this.#stored.release()
      }
    })
  }

  /** The write that the queue has planned. Never rejects. */
  async writeAutomatically(): Promise<void> {
    const isRetry = this.error !== undefined
    try {
      await this.#write(this.#durablePosition())
      if (this.#checkpoint.progress !== this.#stored.position) this.#queue.planPoll()
      // The consumer may have been closed since, and then nothing else would close the file.
      if (isRetry) await this.#stored.release()
    } catch (error) {
      this.#onError(error)
    }
  }

  /** The instances of project() all store positions that the view has had, so any may overwrite another's. */
  get #hasSeveralWriters(): boolean {
    return this.#checkpoint.lastReader === 'projection'
  }

  #durablePosition(): Position | undefined {
    const { progress, unstoredSeek } = this.#checkpoint
    return progress && this.#durable.limit(progress, this.#stored.position, unstoredSeek.position)
  }

  async #write(position: Position | undefined, evenIfUnchanged = false): Promise<void> {
    const { failure, unstoredSeek: seek } = this.#checkpoint
    const { location } = this.#stored
    const hasMoved = position !== this.#stored.position
    const hasChanged = evenIfUnchanged || hasMoved || failure !== this.#stored.record?.failure
    // The change whose write has failed can have been withdrawn since.
    if (!hasChanged) this.error = undefined
    if (this.#queue.hasEnded || position === undefined || !hasChanged) return
    if (this.#closeError !== undefined) throw this.#closeError

    const isSeek = seek.position !== undefined
    const takeOver = this.#hasSeveralWriters || (isSeek && seek.takesOver)
    const settleSeek = seek.beginWrite(takeOver)
    const prepare = async () => {
      if (hasMoved && position.hint !== undefined) await this.#durable.reach(position.hint.position, location)
      if (hasMoved) await this.#durable.reach(position, location)
      await this.beforeWrite?.()
    }
    try {
      await this.#stored.write(this.#checkpoint.recordAt(position), { prepare, takeOver, isSeek })
    } catch (error) {
      // Another process is writing right now. A later attempt must not stop that one too.
      if (isConflict(error)) seek.takesOver = false
      if (isConflict(error) && this.#hasSeveralWriters) return
      this.#onError(error)
      throw error
    }

    this.error = undefined
    settleSeek()
    if (hasMoved) this.#config.onStored(position.index)
  }

  /**
   * Keeps the error of a write, and plans a retry after an I/O error or a full disk.
   *
   * An idle or closed consumer has no other reason to write again. Without a retry:
   * - its old checkpoint would hold back retention,
   * - a missing checkpoint would hold nothing after a crash, and
   * - its next entry would stop the run with an error whose cause has long passed.
   *
   * A projection, which has several writers, retries after any error by itself, in `ViewRun`.
   */
  #onError(error: unknown): void {
    this.error = error
    const { code } = Object(error)
    if (!this.#hasSeveralWriters && (code === 'WAL_IO' || code === 'WAL_NO_SPACE')) this.#queue.planRetry()
  }
}

/** Whether a write has failed because another process had changed the checkpoint. */
export function isConflict(error: unknown): boolean {
  return (error as WalError | undefined)?.code === 'WAL_CONSUMER_ACTIVE'
}
