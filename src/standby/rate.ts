import type { Clock } from '../util/clock.js'

const WINDOW_MS = 2000

/** How much there is of something in a second, of late. */
export class Rate {
  readonly #clock: Clock
  #from: number
  #count = 0
  #last = 0

  constructor(clock: Clock) {
    this.#clock = clock
    this.#from = clock.monotonic()
  }

  add(count: number): void {
    this.perSecond()
    this.#count += count
  }

  /** Of the window that is over, or of this one where none is. */
  perSecond(): number {
    const now = this.#clock.monotonic()
    const passed = now - this.#from
    if (passed >= WINDOW_MS) {
      this.#last = passed >= 2 * WINDOW_MS ? 0 : (this.#count * 1000) / passed
      this.#from = now
      this.#count = 0
    }
    return Math.round(this.#last === 0 && passed > 0 ? (this.#count * 1000) / Math.max(passed, 100) : this.#last)
  }
}
