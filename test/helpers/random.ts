/** Seeded pseudo-random numbers (mulberry32). */
export class Random {
  #state: number

  constructor(seed: number) {
    this.#state = Math.imul(seed ^ 0x9e3779b9, 0x85ebca6b)
  }

  /** From 0 up to, but not including, 1. */
  next(): number {
    this.#state = (this.#state + 0x6d2b79f5) | 0
    let bits = Math.imul(this.#state ^ (this.#state >>> 15), 1 | this.#state)
    bits = (bits + Math.imul(bits ^ (bits >>> 7), 61 | bits)) ^ bits
    return ((bits ^ (bits >>> 14)) >>> 0) / 2 ** 32
  }

  below(limit: number): number {
    return Math.floor(this.next() * limit)
  }

  chance(probability: number): boolean {
    return this.next() < probability
  }

  /** Repeat a value to make it more likely. */
  pick<const T extends readonly unknown[]>(...values: T): T[number] {
    return values[this.below(values.length)]
  }

  /** One of the values with this probability, and otherwise undefined. */
  maybe<const T extends readonly unknown[]>(probability: number, ...values: T): T[number] | undefined {
    return this.chance(probability) ? this.pick(...values) : undefined
  }

  /** Keeps each value with this probability. */
  some<const T extends readonly unknown[]>(probability: number, ...values: T): T[number][] {
    return values.filter(() => this.chance(probability))
  }
}
