import type { WalInternals } from '../../../common/internals.js'
import { abortable } from '../../../util/abort.js'
import { bestEffort } from '../../../util/promises.js'
import { IndexWaiters } from '../../../util/waiters.js'
import type { StoreClient } from '../stores/store-client.js'
import type { WalShipper } from '../types.js'

/** The longest pause before a retry while a caller waits for an upload. */
export const AWAITED_PAUSE_MS = 1000

/** The callers of waitForShipped(). Makes their entries durable, and shortens the pauses between retries while they wait. */
export class ShippedWaiters {
  readonly #log: WalInternals['log']
  readonly #progress: Pick<WalShipper, 'shippedIndex'>
  readonly #pauses: StoreClient['pauses']
  readonly #waiters = new IndexWaiters()
  /** The highest index that a caller has waited for. */
  #awaitedIndex = 0

  constructor(log: WalInternals['log'], progress: Pick<WalShipper, 'shippedIndex'>, pauses: StoreClient['pauses']) {
    this.#log = log
    this.#progress = progress
    this.#pauses = pauses
  }

  async wait(index: number, signal: AbortSignal): Promise<void> {
    const log = this.#log
    // After a truncation, the archive may hold or receive an earlier entry with this index.
    if (index > log.committedIndex) await log.committed(index, signal)
    this.#awaitedIndex = Math.max(this.#awaitedIndex, index)
    if (index <= this.#progress.shippedIndex) return
    const shipped = this.#waiters.wait(index, signal)
    this.rejectUnshippable()
    await shipped.finally(this.#pauses.limit(AWAITED_PAUSE_MS))
  }

  resolveUpTo(shippedIndex: number): void {
    this.#waiters.resolveUpTo(shippedIndex)
  }

  /** A failed log makes no further entry durable. */
  rejectUnshippable(): void {
    const { failure, durableIndex } = this.#log
    if (failure !== undefined) this.#waiters.rejectAbove(durableIndex, failure)
  }

  /**
   * Only durable entries are shipped, and with `sync: 'never'` nothing else may sync them. Syncing before each upload
   * instead of in each wait costs one fsync per interval, and covers entries that replace truncated ones.
   */
  async syncAwaited(signal: AbortSignal): Promise<void> {
    const log = this.#log
    const index = Math.min(this.#awaitedIndex, log.committedIndex, log.lastIndex)
    // Unless the log has failed, an error means that the entry was truncated, or that the log or shipper is closing.
    if (index > log.durableIndex) await bestEffort(abortable(log.durable(index), signal))
    this.rejectUnshippable()
  }
}
