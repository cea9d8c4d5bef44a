import { abortable } from '../../util/abort.js'
import type { Checkpoint } from './checkpoint.js'
import type { CheckpointWriter } from './checkpoint-writer.js'
import type { StoredRecord } from './stored-record.js'
import type { WriteQueue } from './write-queue.js'

/**
 * Reads the store into the `Checkpoint` in memory: at first, after a failed read, and whenever another process may have
 * continued the consumer. Only discard() gives up a position that this process has not stored.
 */
export class CheckpointLoader {
  readonly #checkpoint: Checkpoint
  readonly #stored: StoredRecord
  readonly #queue: WriteQueue
  readonly #writer: CheckpointWriter

  constructor(checkpoint: Checkpoint, stored: StoredRecord, queue: WriteQueue, writer: CheckpointWriter) {
    this.#checkpoint = checkpoint
    this.#stored = stored
    this.#queue = queue
    this.#writer = writer
  }

  /** Reads the store for a consumer that has no position. A run that has stopped stays stopped. */
  load(): void {
    this.#stored.load()
    this.#checkpoint.adoptStored({ keepFailure: this.#checkpoint.failure !== undefined })
  }

  /** Gives up the position of this process for the one that another has stored. */
  discard(): void {
    this.#checkpoint.unstoredSeek.position = undefined
    this.#writer.error = undefined
    this.#stored.load()
    this.#checkpoint.adoptStored()
    this.invalidate()
  }

  get #hasOwnProgress(): boolean {
    return this.#checkpoint.current !== this.#stored.position
  }

  // ---- a file in a `directory`

  /**
   * Reads a file that another process may have used since close(). What this one could not store is kept.
   * The consumer then continues from its position in memory, which can override a seek by that process.
   */
  takeBack(): void {
    if (this.#hasOwnProgress) return
    const { current, failure } = this.#checkpoint
    const keepFailure = failure !== this.#stored.record?.failure
    // `ReadPosition` recognizes a start that is not final yet by its identity.
    this.#stored.load(current)
    this.#checkpoint.adoptStored({ keepFailure })
  }

  /** Adopts a position that another process has stored in the file. Unlike in takeBack(), a failed read changes nothing. */
  catchUp(): void {
    if (!this.#hasOwnProgress && this.#stored.hasMoved()) this.takeBack()
  }

  // ---- a shared store

  /** Called when the consumer is opened. A shared store may have missed a change by another process. */
  invalidate(): void {
    this.#checkpoint.mayBeOutdated = this.#stored.isShared
  }

  /**
   * Adopts the stored position. A position set by this process is kept, and storing it detects any conflict. The caller
   * clears `mayBeOutdated`, once the log has caught up with the stored position.
   */
  reload(signal: AbortSignal): Promise<void> {
    const reloaded = this.#queue.run(async () => {
      await abortable(this.#stored.refresh(), signal)
      if (!this.#checkpoint.mayBeOutdated || this.#hasOwnProgress || !this.#stored.isOutdated) return
      this.#stored.load()
      this.#checkpoint.adoptStored()
      this.#writer.clearErrors()
    })
    return abortable(reloaded, signal)
  }
}
