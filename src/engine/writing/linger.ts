import { sizes } from '../../common/tuning.js'
import type { Clock } from '../../util/clock.js'

/**
 * Delays a commit that nobody waits for, so that the records of a live source share a sync. The delay counts from the start
 * of the previous commit, so a record that arrives after a quiet period is written at once.
 */
export class Linger {
  readonly #clock: Clock
  readonly #runQueue: () => void
  #lastCommitAt = -Infinity
  #cancelTimer: (() => void) | undefined

  constructor(clock: Clock, runQueue: () => void) {
    this.#clock = clock
    this.#runQueue = runQueue
  }

  /** Returns false if the next commit is due. Otherwise the queue runs again when it is, or at end(). */
  delay(): boolean {
    const restMs = this.#lastCommitAt + sizes.lingerMs - this.#clock.monotonic()
    // No timer is shorter.
    if (restMs < 1) return false
    this.#cancelTimer ??= this.#clock.setTimer(this.end, restMs, { keepAlive: true })
    return true
  }

  commitStarted(): void {
    this.cancel()
    this.#lastCommitAt = this.#clock.monotonic()
  }

  /** Makes the next commit due, even if it has no entry yet. */
  readonly end = (): void => {
    this.#lastCommitAt = -Infinity
    if (this.#cancelTimer === undefined) return
    this.cancel()
    this.#runQueue()
  }

  cancel(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
  }
}
