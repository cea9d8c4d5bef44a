import type { CommandWaitLimit } from '../../common/backend/served-log.js'
import { systemClock } from '../../util/clock.js'

/** The clock is read this many times per limit while a command may be waiting. */
const READINGS_PER_LIMIT = 8

/**
 * Limits how long a command waits for busy keys on an owned log.
 *
 * A refusal must mean that a key is overloaded, because `onOwner` runs commands too, and has no caller that would retry.
 * Waits are therefore measured on a clock that stops while the log cannot commit, and that skips most of a stall of
 * this process.
 */
export class WaitLimit implements CommandWaitLimit {
  readonly limitMs: number
  readonly #isLogBlocked: () => boolean
  #elapsedMs = 0
  #readAt = 0
  /** When all waits that have begun so far are over the limit. */
  #neededUntil = 0
  #isTicking = false

  constructor(limitMs: number, isLogBlocked: () => boolean) {
    this.limitMs = limitMs
    this.#isLogBlocked = isLogBlocked
  }

  now(): number {
    this.#advance()
    this.#neededUntil = this.#elapsedMs + this.limitMs
    if (!this.#isTicking) this.#tick()
    return this.#elapsedMs
  }

  #tick(): void {
    this.#advance()
    this.#isTicking = this.#elapsedMs <= this.#neededUntil
    if (this.#isTicking) systemClock.setTimer(() => this.#tick(), this.limitMs / READINGS_PER_LIMIT)
  }

  #advance(): void {
    const now = systemClock.monotonic()
    // A smaller share would let the commands of an owner that is short of CPU outlive their callers.
    const maxStepMs = this.limitMs / 2
    if (!this.#isLogBlocked()) this.#elapsedMs += Math.min(now - this.#readAt, maxStepMs)
    this.#readAt = now
  }
}
