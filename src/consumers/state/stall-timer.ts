import type { ReadableLog } from '../../common/backend/log.js'
import type { Clock } from '../../util/clock.js'
import type { Backlog } from './backlog.js'
import type { Checkpoint } from './checkpoint.js'
import type { DeliveryStatus } from './delivery-status.js'

interface StallTimerConfig {
  log: Pick<ReadableLog<unknown>, 'committedIndex'>
  clock: Clock
  checkpoint: Pick<Checkpoint, 'current'>
  backlog: Backlog
  /** That of the active run. */
  delivery: () => Pick<DeliveryStatus, 'retryingKeys'>
}

/** Measures for how long a consumer has had pending entries without making progress. */
export class StallTimer {
  readonly #config: StallTimerConfig
  #pendingSince: number | undefined
  /** `#reachedIndex` at the last change of the checkpoint. */
  #observedIndex = 0

  constructor(config: StallTimerConfig) {
    this.#config = config
  }

  /** The monotonic time at which the timer has started, if it is running. */
  get pendingSince(): number | undefined {
    return this.#pendingSince
  }

  /** Restarts the timer. */
  recordProgress(): void {
    this.#pendingSince = undefined
    this.observeLag()
  }

  /** Starts the timer if entries are pending. Time spent caught up does not count as a stall. */
  observeLag(): void {
    const { log, clock } = this.#config
    if (log.committedIndex <= this.#reachedIndex) this.#pendingSince = undefined
    else this.#pendingSince ??= clock.monotonic()
  }

  /** A change of the hint alone is no progress, because the hint also follows the backlog of a key that hangs. */
  observeCheckpoint(): void {
    const { hint } = this.#config.checkpoint.current!
    const before = this.#observedIndex
    this.#observedIndex = this.#reachedIndex
    // While a key that is not retrying has unfinished entries, only a successful call is progress.
    if (!this.#areAllKeysRetrying) this.observeLag()
    else if (hint === undefined || this.#observedIndex !== before) this.recordProgress()
  }

  /** Whether every key that has unfinished entries is retrying. */
  get #areAllKeysRetrying(): boolean {
    const { checkpoint, delivery } = this.#config
    return (checkpoint.current?.hint?.heads.length ?? 0) <= delivery().retryingKeys
  }

  /** The entries after this index are pending. Retrying keys have their own timer, and count only beside other keys. */
  get #reachedIndex(): number {
    const { checkpoint, backlog } = this.#config
    const hint = checkpoint.current?.hint
    if (hint && this.#areAllKeysRetrying) return backlog.firstUnprocessed(hint.position) - 1
    return backlog.pendingFrom() - 1
  }
}
