import type { Clock } from '../../util/clock.js'

/** Short enough that a sink which admits one call at a time, without bursts, still gets up to 40 a second. */
const REFUND_MS = 25
/** A sink that accepts a call at least this often is working, and the failures belong to single entries or keys. */
const FREE_FAILURES_IN_ROW = 50

interface RetryBudgetConfig {
  clock: Clock
  /** Whether the wait for a refund keeps the process alive. */
  ref: boolean
  /** Called when time alone has returned a slot. */
  onRefund: () => void
}

/**
 * Limits the retries of a concurrent run whose sink fails. They would grow with the backlog, as each key has its own backoff.
 *
 * While the sink is down or throttling, a failed call spends a slot. One slot returns with each success, and one every
 * `REFUND_MS`. The retry throttling of gRPC (gRFC A6) also lets successes pay for failures.
 *
 * Other failures are free. Otherwise a stream of bad entries would delay the good ones until `maxAgeMs` gives them up.
 */
export class RetryBudget {
  readonly #config: RetryBudgetConfig
  #spentSlots = 0
  #failuresInRow = 0
  #cancelTimer: (() => void) | undefined

  constructor(config: RetryBudgetConfig) {
    this.#config = config
  }

  get spentSlots(): number {
    return this.#spentSlots
  }

  onFailure({ isThrottled }: { isThrottled: boolean }): void {
    this.#failuresInRow++
    if (!isThrottled && this.#failuresInRow <= FREE_FAILURES_IN_ROW) return
    this.#spentSlots++
    this.#schedule()
  }

  onSuccess(): void {
    this.#failuresInRow = 0
    this.#refund()
  }

  stop(): void {
    this.#cancelTimer?.()
  }

  #refund(): void {
    if (this.#spentSlots > 0) this.#spentSlots--
  }

  #schedule(): void {
    const { clock, ref } = this.#config
    this.#cancelTimer ??= clock.setTimer(() => this.#onTimer(), REFUND_MS, { keepAlive: ref })
  }

  #onTimer(): void {
    this.#cancelTimer = undefined
    this.#refund()
    if (this.#spentSlots > 0) this.#schedule()
    this.#config.onRefund()
  }
}
