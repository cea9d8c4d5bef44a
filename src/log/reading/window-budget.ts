import { sizes } from '../../core/tuning.js'

/** The memory that all cursors of a log read into: what they have in hand, and what is on its way. */
export class WindowBudget {
  #bytes = 0

  get bytes(): number {
    return this.#bytes
  }

  add(bytes: number): void {
    this.#bytes += bytes
  }

  /** How much to read of the `wanted` bytes. */
  grant(wanted: number): number {
    return this.#bytes + wanted <= sizes.fullWindowsBytes ? wanted : Math.min(wanted, sizes.smallWindowBytes)
  }
}
