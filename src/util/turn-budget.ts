import type { Clock } from './clock.js'
import { nextTurn } from './timers.js'

/** How long deliveries may follow each other in one turn of the event loop. A checkpoint write needs several turns. */
const TURN_MS = 10

/**
 * Tells a reader when to give the event loop a turn. Entries that are in memory are delivered in microtasks, so an
 * application that blocks for each of them would otherwise starve its timers, sockets and signal handlers.
 *
 * Only the time within one turn counts, so a reader that waits for I/O anyway never pauses.
 */
export class TurnBudget {
  readonly #clock: Clock
  #turn: { readonly since: number; readonly ended: Promise<void> } | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Called before a delivery. If the reader has had its share of this turn, the result resolves in the next. */
  pause(): Promise<void> | undefined {
    const now = this.#clock.monotonic()
    this.#turn ??= { since: now, ended: nextTurn().then(() => (this.#turn = undefined)) }
    return now - this.#turn.since >= TURN_MS ? this.#turn.ended : undefined
  }
}
