import { bisect } from '../../util/arrays.js'

/** The history of the producer NEWEST_RECORD, as far as a key index has seen it. A JetStream stream stores no earlier states. */
export class NewestRecords {
  /** Both ascend. */
  readonly #indexes: number[] = []
  readonly #times: number[] = []

  add(index: number, time: number): void {
    if (time <= (this.#times.at(-1) ?? -1)) return
    this.#indexes.push(index)
    this.#times.push(time)
  }

  /** The time as of entry `index`. If that is not known, the earliest known time, which is no lower. */
  at(index: number): number | undefined {
    return this.#times[this.#positionOf(index)]
  }

  truncateBefore(firstIndex: number): void {
    const count = this.#positionOf(firstIndex - 1)
    this.#indexes.splice(0, count)
    this.#times.splice(0, count)
  }

  #positionOf(index: number): number {
    return Math.max(0, bisect(0, this.#indexes.length, at => this.#indexes[at]! > index) - 1)
  }
}
