import { type Clock, systemClock } from './clock.js'
import { setImmediate, TIME_SLICE_MS } from './timers.js'
import { type Deferred, deferred } from './waiters.js'

/** Reading the clock costs almost as much as yielding an entry, so a plain read does that only now and then. */
const ENTRIES_PER_CHECK = 16

/** A series of steps that takes less than this share of the budget counts as quick. */
const QUICK_SHARE = 0.01

/**
 * Tells a reader when to give the event loop a turn. Entries that are in memory are delivered in microtasks, so an
 * application that blocks for each of them would otherwise starve its timers, sockets and signal handlers.
 *
 * Only the time within one turn counts, so a reader that waits for I/O anyway never pauses.
 */
export class TurnBudget {
  readonly #clock: Clock
  readonly #budgetMs: number
  #uncheckedEntries = 0
  #checkedAt = -Infinity
  /** The calls of pauseAfterStep() that may skip the clock. */
  #freeSteps = 0
  /** The time of the first check in this turn. */
  #since: number | undefined
  #paused: Deferred<void> | undefined

  constructor(clock = systemClock, budgetMs = TIME_SLICE_MS) {
    this.#clock = clock
    this.#budgetMs = budgetMs
  }

  /** Called between deliveries. If the reader has had its share of this turn, the result resolves in the next. */
  pause(): Promise<void> | undefined {
    return this.#check(this.#clock.monotonic())
  }

  /** Like pause(), but while the steps are quick, it reads the clock only as often as pauseAfter(). */
  pauseAfterStep(): Promise<void> | undefined {
    if (this.#freeSteps-- > 0) return undefined
    const now = this.#clock.monotonic()
    this.#freeSteps = now - this.#checkedAt < this.#budgetMs * QUICK_SHARE ? ENTRIES_PER_CHECK - 1 : 0
    this.#checkedAt = now
    return this.#check(now)
  }

  #check(now: number): Promise<void> | undefined {
    if (this.#since === undefined) this.#beginTurn(now)
    else if (now - this.#since >= this.#budgetMs) this.#paused ??= deferred<void>()
    return this.#paused?.promise
  }

  /** Like pause(), but cheap enough for each entry of a plain read. `entries` were delivered since the last call. */
  pauseAfter(entries: number): Promise<void> | undefined {
    this.#uncheckedEntries += entries
    if (this.#uncheckedEntries < ENTRIES_PER_CHECK) return undefined
    this.#uncheckedEntries = 0
    return this.pause()
  }

  #beginTurn(now: number): void {
    this.#since = now
    setImmediate(() => {
      this.#paused?.resolve()
      this.#since = this.#paused = undefined
    })
  }
}
