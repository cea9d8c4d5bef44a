import type { Clock } from '../../util/clock.js'

/** Short enough that a sink which admits one call at a time, without bursts, still gets up to 40 a second. */
const REFUND_MS = 25

interface RetryBudgetConfig {
  clock: Clock
  /** Whether the wait for a refund keeps the process alive. */
  ref: boolean
  /** Called when time alone has returned a slot. */
  onRefund: () => void
}

/**
 * Keeps the retries of a concurrent run from growing with its backlog, as each entry has a backoff of its own.
 *
 * A failed call spends a slot. One slot returns with each success, and one every `REFUND_MS`. So a sink that is down gets
 * a fixed number of calls a second, and one that mostly works is not slowed down. The retry throttling of gRPC (gRFC A6)
 * also lets successes pay for failures.
 */
export class RetryBudget {
  readonly #config: RetryBudgetConfig
  #spentSlots = 0
  #cancelTimer: (() => void) | undefined

  constructor(config: RetryBudgetConfig) {
    this.#config = config
  }

  get spentSlots(): number {
    return this.#spentSlots
  }

  spend(): void {
    this.#spentSlots++
    this.#schedule()
  }

  refund(): void {
    if (this.#spentSlots > 0) this.#spentSlots--
  }

  stop(): void {
    this.#cancelTimer?.()
  }

  #schedule(): void {
    const { clock, ref } = this.#config
    this.#cancelTimer ??= clock.setTimer(() => this.#onTimer(), REFUND_MS, { keepAlive: ref })
  }

  #onTimer(): void {
    this.#cancelTimer = undefined
    this.refund()
    if (this.#spentSlots > 0) this.#schedule()
    this.#config.onRefund()
  }
}
