import type { LogCursor } from '../../common/backend/cursor.js'
import type { ReadableLog } from '../../common/backend/log.js'
import type { WalError } from '../../common/errors.js'
import type { Clock } from '../../util/clock.js'
import { bestEffort } from '../../util/promises.js'

interface PositionWaitConfig {
  log: ReadableLog<unknown>
  clock: Clock
  /** The last index that the consumer has processed. */
  index: number
  cursor: Pick<LogCursor<unknown>, 'close'>
  /** Returns an error if the epochs show that the position is from another history. */
  check: () => WalError | undefined
}

/**
 * Watches a cursor that waits beyond the end of a follower. Either the follower lags, or the log was
 * restored from an older backup.
 *
 * The first write after a restore starts an epoch, which fails the cursor. Until then the two cases look alike, so the
 * consumer only counts as stalled.
 */
export class PositionWait {
  readonly #config: PositionWaitConfig
  /** Monotonic time at which the follower had reached its writer. */
  #aheadSince: number | undefined
  #isStopped = false

  constructor(config: PositionWaitConfig) {
    const { log, clock } = config
    this.#config = config
    log.events.on('commit', this.#onCommit)

    // The follower reports its own failure.
    void bestEffort(log.follower?.reachWriter())?.then(() => {
      this.#aheadSince = clock.monotonic()
    })
  }

  /** For how long the position has been known to be ahead of the log. */
  get aheadMs(): number | undefined {
    const { log, clock, index } = this.#config
    if (this.#isStopped || this.#aheadSince === undefined || log.committedIndex >= index) return undefined
    return Math.floor(clock.monotonic() - this.#aheadSince)
  }

  stop(): void {
    this.#isStopped = true
    this.#config.log.events.off('commit', this.#onCommit)
  }

  readonly #onCommit = (): void => {
    const { log, index, cursor, check } = this.#config
    try {
      const diverged = check()
      if (diverged !== undefined) throw diverged
      if (log.committedIndex >= index) this.stop()
    } catch (error) {
      this.stop()
      cursor.close(error)
    }
  }
}
