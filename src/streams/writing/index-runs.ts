import type { IndexRun } from '../../common/backend/cursor.js'

/**
 * A run-length encoded queue of ascending indexes. A stream's entries are mostly consecutive, so the queue stays small
 * however many are in flight.
 */
export class IndexRuns {
  #runs: { first: number; last: number }[] = []

  get isEmpty(): boolean {
    return this.#runs.length === 0
  }

  /** The lowest index, or 0 if the queue is empty. */
  get first(): number {
    return this.#runs[0]?.first ?? 0
  }

  /** The lowest consecutive indexes. */
  get firstRun(): IndexRun | undefined {
    const run = this.#runs[0]
    return run && { firstIndex: run.first, lastIndex: run.last }
  }

  /** Adds an inclusive range, which must follow all indexes in the queue. */
  add(first: number, last = first): void {
    const newest = this.#runs.at(-1)
    if (newest?.last === first - 1) newest.last = last
    else this.#runs.push({ first, last })
  }

  /** Removes and returns the ranges up to and including `index`. */
  takeUpTo(index: number): { first: number; last: number }[] {
    const partial = this.#runs.findIndex(({ last }) => last > index)
    const taken = this.#runs.splice(0, partial < 0 ? this.#runs.length : partial)
    const oldest = this.#runs[0]
    if (oldest !== undefined && oldest.first <= index) {
      taken.push({ first: oldest.first, last: index })
      oldest.first = index + 1
    }
    return taken
  }

  /** Removes `index` if it is at the head of the queue. */
  take(index: number): boolean {
    const oldest = this.#runs[0]
    if (oldest?.first !== index) return false
    if (oldest.first++ === oldest.last) this.#runs.shift()
    return true
  }
}
