import type { FindHold } from '../../common/backend/holds.js'
import { WalError } from '../../common/errors.js'
import type { LogStatus } from '../../common/status.js'
import { type Clock, settlesWithin } from '../../util/clock.js'
import { bestEffort } from '../../util/promises.js'
import { assertCanTruncate } from '../errors.js'
import type { EventPublisher } from '../event-publisher.js'
import type { AppendConditions } from './append-conditions.js'
import { isRecoverable } from './errors.js'
import type { Watermarks } from './watermarks.js'

/** How long appends wait behind a truncation that reads or syncs checkpoints, which can hang. */
const HOLDS_TIMEOUT_MS = 10_000

/** What a head truncation needs of its `LogWriter`, which documents each member. */
interface HeadWriter {
  readonly name: string
  readonly status: LogStatus
  readonly wasPausedAtClose: boolean
  readonly watermarks: Watermarks
  readonly conditions: AppendConditions
  assertOpen(): void
  statusError(): WalError
  queueTask(kind: 'head-truncation', run: () => Promise<void>, options: { mayPass: () => boolean }): Promise<void>
  freeSpace(run: () => Promise<void>): Promise<void>
  syncStorage(): Promise<void>
  resolveCommittedSyncs(): void
  truncateStorageHead(index: number, reason: 'retention' | 'truncate'): Promise<void>
  failWhile(operation: string, error: unknown): WalError
}

/**
 * Removes the oldest entries, for truncateBefore() and for retention. Each removal is a task in the writer's queue, and
 * appends are accepted while it waits. It frees space, so it may overtake the commits of a paused log.
 */
export class HeadTruncator {
  /** See `LogControl`. */
  removal: Promise<void> | undefined
  readonly #writer: HeadWriter
  readonly #watermarks: Watermarks
  readonly #clock: Clock
  readonly #publisher: EventPublisher
  /** The queued calls with `keepHeld`. They do not count in `plannedFirstIndex`, because a hold may stop them anywhere. */
  readonly #unheldTruncations = new Set<{ index: number; findHold: FindHold }>()
  #isTruncatingUnheldPart = false

  constructor(writer: HeadWriter, clock: Clock, publisher: EventPublisher) {
    this.#writer = writer
    this.#watermarks = writer.watermarks
    this.#clock = clock
    this.#publisher = publisher
  }

  /**
   * Removes the entries before `index`.
   *
   * 1. Validate the index against the accepted entries, and record the truncation for later appends.
   * 2. When the task reaches the head of the queue, validate again, because a tail truncation may have preceded it.
   *    Sync. Otherwise, after power loss, the first index could point past the last durable entry. A crash up to here
   *    leaves the log untruncated.
   * 3. The backend stores the new first index, then deletes data. A crash in between leaves only unreferenced data.
   *
   * A paused log removes committed entries immediately, and again whenever it pauses, since that may free the space it
   * is waiting for. Any remainder of the range is removed after the queued commits.
   *
   * With `findHold`, the task stops at the lowest hold: see #truncateUnheld().
   */
  async truncateBefore(index: number, findHold?: FindHold): Promise<void> {
    const isPaused = this.#writer.status === 'paused'
    if (!isPaused) this.#writer.assertOpen()
    const { committedIndex, lastIndex } = this.#watermarks
    assertCanTruncate('truncateBefore', index, this.#watermarks, index <= lastIndex + 1)
    if (!isPaused) return this.#truncateInOrder(index, findHold)
    if (index <= committedIndex + 1) return this.#truncateNow(index, findHold)
    const remainder = this.#truncateInOrder(index, findHold)
    this.truncateCommittedPart()
    return remainder
  }

  /** A head truncation that waits for queued commits must not keep the space that those commits are waiting for. */
  truncateCommittedPart(): void {
    const { plannedFirstIndex, committedIndex } = this.#watermarks
    const unheld = [...this.#unheldTruncations].find(({ index }) => index > committedIndex + 1)

    // The queued truncation covers this range too, and reports any lasting error.
    if (plannedFirstIndex > committedIndex + 1) void bestEffort(this.#truncateNow(committedIndex + 1))
    else if (unheld !== undefined) void this.#truncateUnheldPart(unheld.findHold)
  }

  /** Each attempt ends with a retry, which may pause the log again. That pause must not start another attempt at once. */
  async #truncateUnheldPart(findHold: FindHold): Promise<void> {
    if (this.#isTruncatingUnheldPart) return
    this.#isTruncatingUnheldPart = true
    await bestEffort(this.#truncateNow(this.#watermarks.committedIndex + 1, findHold))
    this.#isTruncatingUnheldPart = false
  }

  #truncateInOrder(index: number, findHold?: FindHold): Promise<void> {
    const mayPass = () => index <= this.#watermarks.committedIndex + 1
    if (findHold === undefined)
      return this.#watermarks.whileTruncatingHead(index, () =>
        this.#writer.queueTask('head-truncation', () => this.truncateHead(index), { mayPass }),
      )

    const truncation = { index, findHold }
    this.#unheldTruncations.add(truncation)
    const done = this.#writer.queueTask('head-truncation', () => this.#truncateUnheld(index, findHold), { mayPass })
    return done.finally(() => this.#unheldTruncations.delete(truncation))
  }

  async #truncateNow(index: number, findHold?: FindHold): Promise<void> {
    if (index <= this.#watermarks.firstIndex) return
    if (findHold !== undefined) return this.#writer.freeSpace(() => this.#truncateUnheld(index, findHold))
    await this.#watermarks.whileTruncatingHead(index, () => this.#writer.freeSpace(() => this.truncateHead(index)))
  }

  /**
   * The task of a call with `keepHeld`.
   *
   * 1. Sync, and resolve the queued syncs of committed entries. The write of a checkpoint may be waiting for one of them,
   *    and step 2 may wait for that write.
   * 2. Find the lowest hold. This happens in the queue, so it counts every consumer that was created or moved since the
   *    call. If it fails or takes too long, nothing is removed.
   * 3. Truncate up to that hold. As with retention, a seek back waits for the outcome, and the appends that were accepted
   *    before this step continue the versions of their keys.
   */
  async #truncateUnheld(index: number, findHold: FindHold): Promise<void> {
    if (index <= this.#watermarks.firstIndex) return
    if (this.#writer.wasPausedAtClose) throw this.#writer.statusError()
    assertCanTruncate('truncateBefore', index, this.#watermarks, index <= this.#watermarks.committedIndex + 1)
    await this.#writer.syncStorage()
    this.#writer.resolveCommittedSyncs()

    await this.#whileRemoving(async () => {
      const hold = findHold()
      if (!(await settlesWithin(this.#clock, hold, HOLDS_TIMEOUT_MS))) throw holdsUnconfirmed(this.#writer.name)
      const firstToKeep = Math.min(index, (await hold)?.from ?? Infinity)
      await this.#watermarks.whileTruncatingHead(firstToKeep, () => this.truncateHead(firstToKeep))
    })
  }

  /** Steps 2 and 3 of truncateBefore(). Must run as a task of the queue. */
  async truncateHead(index: number, reason: 'retention' | 'truncate' = 'truncate'): Promise<void> {
    if (index <= this.#watermarks.firstIndex) return
    assertCanTruncate('truncateBefore', index, this.#watermarks, index <= this.#watermarks.committedIndex + 1)
    await this.#writer.syncStorage()
    await this.#writer.truncateStorageHead(index, reason).catch(error => this.#truncationFailed(error))
    const { firstIndex, lastIndex } = this.#watermarks
    this.#publisher.publishEvent('truncate', { firstIndex, lastIndex, side: 'before' })
  }

  /** The log normally continues, but not if a queued entry would then repeat a version of its key. */
  #truncationFailed(error: unknown): never {
    throw isRecoverable(error) && this.#writer.conditions.dependsOnHeadTruncation()
      ? this.#writer.failWhile('truncating', error)
      : error
  }

  /**
   * Truncates the head for retention. `choose` runs while no other I/O does and returns the new first index, if any.
   *
   * @returns Whether entries were removed.
   */
  async applyRetention(choose: () => number | undefined, remove: (index: number) => Promise<void>): Promise<boolean> {
    let hasRemoved = false
    await this.#writer.freeSpace(async () => {
      const index = choose()
      if (index === undefined) return
      await this.#whileRemoving(() =>
        this.#watermarks.whileTruncatingHead(index, () => remove(index).catch(error => this.#truncationFailed(error))),
      )
      hasRemoved = true
    })
    return hasRemoved
  }

  /** Sets `removal` until `remove` settles. */
  #whileRemoving(remove: () => Promise<void>): Promise<void> {
    const removing = remove()
    const forget = () => {
      this.removal = undefined
    }
    this.removal = removing.then(forget, forget)
    return removing
  }
}

function holdsUnconfirmed(name: string): WalError {
  const message = `truncateBefore() removed nothing from ${name}: the checkpoints could not be confirmed within ${HOLDS_TIMEOUT_MS} ms. Call it again later.`
  return new WalError('WAL_TIMEOUT', message)
}
