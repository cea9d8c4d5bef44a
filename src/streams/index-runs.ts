/**
 * A run-length encoded queue of ascending indexes. A stream's entries are mostly consecutive, so the queue stays small
 * however many are in flight.
 */
export class IndexRuns {
  readonly #runs: { first: number; last: number }[] = []

  get isEmpty(): boolean {
    return this.#runs.length === 0
  }

  /** The lowest index, or 0 if the queue is empty. */
  get first(): number {
    return this.#runs[0]?.first ?? 0
  }

  /** The highest index, or 0 if the queue is empty. */
  get last(): number {
    return this.#runs.at(-1)?.last ?? 0
  }

  /** `index` must be greater than `last`. */
  add(index: number): void {
    const newest = this.#runs.at(-1)
    if (newest?.last === index - 1) newest.last = index
    else this.#runs.push({ first: index, last: index })
  }

  /** Removes `index` if it is at the head of the queue. */
  take(index: number): boolean {
    const oldest = this.#runs[0]
    if (oldest?.first !== index) return false
    if (oldest.first++ === oldest.last) this.#runs.shift()
    return true
  }
}
