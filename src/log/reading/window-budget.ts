import { sizes } from '../../core/tuning.js'

/** Accounts for the read buffers of all cursors of a log, including read-ahead. */
export class WindowBudget {
  #bytes = 0

  get bytes(): number {
    return this.#bytes
  }

  add(bytes: number): void {
    this.#bytes += bytes
  }

  /** Returns the permitted read size, which is reduced once the budget is used up. */
  grant(wanted: number): number {
    return this.#bytes + wanted <= sizes.fullWindowsBytes ? wanted : Math.min(wanted, sizes.smallWindowBytes)
  }
}
