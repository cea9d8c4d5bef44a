import type { Clock } from '../../src/util/clock.js'

/** A clock that advances only when the test tells it to. */
export class ManualClock implements Clock {
  #now = 0
  #set = 0
  readonly timers = new Set<{ at: number; callback: () => void }>()

  // Arrow functions, because callers use them unbound.
  readonly now = (): number => this.#now + this.#set
  readonly monotonic = (): number => this.#now

  setTimer(callback: () => void, delayMs: number): () => void {
    const timer = { at: this.#now + delayMs, callback }
    this.timers.add(timer)
    return () => this.timers.delete(timer)
  }

  /** Milliseconds until each pending timer is due. */
  delays(): number[] {
    return [...this.timers].map(({ at }) => at - this.#now)
  }

  /** Advances the time and fires due timers. */
  advance(ms: number): void {
    this.#now += ms
    for (const timer of [...this.timers].sort((a, b) => a.at - b.at)) {
      if (timer.at <= this.#now && this.timers.delete(timer)) timer.callback()
    }
  }

  /** Steps the wall clock by a positive or negative amount. The monotonic clock is unaffected. */
  set(byMs: number): void {
    this.#set += byMs
  }

  /** Advances the time without firing timers, as if the event loop were blocked. */
  block(ms: number): void {
    this.#now += ms
  }
}
