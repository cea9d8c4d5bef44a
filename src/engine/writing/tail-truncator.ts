import type { TruncationListener } from '../../common/backend/log.js'
import type { LogStatus } from '../../common/status.js'
import { Roster } from '../../util/roster.js'
import { assertCanTruncate } from '../errors.js'
import type { EventPublisher } from '../event-publisher.js'
import type { AppendConditions } from './append-conditions.js'
import type { Backlog } from './backlog.js'
import type { CommitBuilder } from './commit-builder.js'
import type { QueuedCommit } from './queued-commit.js'
import type { Watermarks } from './watermarks.js'

/** A call of truncateAfter() or reset(), after which `index` is the last index. A reset also removes all earlier entries. */
export interface TailTruncation {
  readonly side: 'after' | 'reset'
  readonly index: number
}

/** What a tail truncation needs of its `LogWriter`, which documents each member. */
interface TailWriter {
  readonly status: LogStatus
  readonly watermarks: Watermarks
  readonly conditions: AppendConditions
  readonly backlog: Backlog
  readonly builder: Pick<CommitBuilder<QueuedCommit>, 'restart'>
  assertAccepting(): void
  queueTask(kind: 'barrier', run: () => Promise<void>): Promise<void>
  truncateStorageTail(truncation: TailTruncation, takeEffect: (term: number) => void): Promise<void>
  notify(): void
}

/**
 * Removes the newest entries, for truncateAfter() and reset(), and tells the readers. The removed indexes are used again,
 * so a tail truncation is a barrier: nothing is appended until it has completed.
 */
export class TailTruncator {
  readonly #writer: TailWriter
  readonly #publisher: EventPublisher
  readonly #listeners = new Roster<TruncationListener>()

  constructor(writer: TailWriter, publisher: EventPublisher) {
    this.#writer = writer
    this.#publisher = publisher
  }

  async truncateAfter(index: number): Promise<void> {
    const { watermarks } = this.#writer
    const validate = () =>
      assertCanTruncate(
        'truncateAfter',
        index,
        watermarks,
        index <= watermarks.lastIndex && index >= watermarks.firstIndex - 1,
      )
    this.#writer.assertAccepting()
    validate()
    await this.#runAsBarrier(async () => {
      // Retention or truncateBefore() may have passed the index in the meantime.
      validate()
      if (index < watermarks.lastIndex) await this.#truncate({ side: 'after', index })
    })
  }

  async reset(nextIndex: number): Promise<void> {
    this.#writer.assertAccepting()
    assertCanTruncate('reset', nextIndex, this.#writer.watermarks, nextIndex >= 1)
    await this.#runAsBarrier(() => this.#truncate({ side: 'reset', index: nextIndex - 1 }))
  }

  /**
   * Runs a task after all accepted entries have committed, and accepts no others until it ends. Other tasks are still
   * queued, and overtake as usual, because the earlier entries may be waiting for the space that those tasks free.
   * The barrier itself never waits for space: see `LogWriter.pause()`.
   */
  async #runAsBarrier(run: () => Promise<void>): Promise<void> {
    this.#writer.backlog.block()
    try {
      await this.#writer.queueTask('barrier', run)
    } finally {
      this.#writer.backlog.isBlocked = false
      if (this.#writer.status === 'open') this.#writer.backlog.notifyIfDrained()
    }
  }

  /**
   * Implements truncateAfter() and reset(), within a barrier.
   *
   * 1. The backend syncs, and then stores the truncation atomically, as the start of a new epoch. A crash leaves the old
   *    or the new log. Until then, the log is unchanged for readers too.
   * 2. In one synchronous step, the backend switches to the new history, the watermarks move and readers are notified.
   * 3. The backend deletes the data that is no longer referenced.
   *
   * Invariant: the log is either untruncated or durably truncated. Nothing can observe a state in between.
   */
  async #truncate(truncation: TailTruncation): Promise<void> {
    const { side, index } = truncation
    const { firstIndex, lastIndex: previousLastIndex } = this.#writer.watermarks
    const range = { lastIndex: index, previousLastIndex, hasRemovedEntries: previousLastIndex >= firstIndex }
    const takeEffect = (term: number) => {
      this.#writer.watermarks.tailTruncated(index)
      this.#writer.builder.restart(term)
      this.#writer.conditions.tailTruncated()
      for (const listener of this.#listeners.list()) listener(side === 'reset' ? 0 : index, range)
      this.#writer.notify()
    }
    await this.#writer.truncateStorageTail(truncation, takeEffect)
    this.#publisher.publishEvent('truncate', { firstIndex: this.#writer.watermarks.firstIndex, lastIndex: index, side })
  }

  onTailTruncation(listener: TruncationListener): () => void {
    return this.#listeners.add(listener)
  }
}
