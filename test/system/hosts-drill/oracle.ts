// The feed of the drill, and the states that a view of it may have. Nothing here uses the library.
import { isDeepStrictEqual } from 'node:util'

const READINGS_PER_DAY = 5000

export interface State {
  days: [day: string, totals: { count: number; sum: number }][]
  /** A hash of the readings, which depends on their order. */
  chain: number
}

const tenthsOf = (n: number) => ((n * 7919) % 613) - 200

function dayOf(n: number): string {
  const day = Math.ceil(n / READINGS_PER_DAY)
  return new Date(Date.UTC(2010, 0, day)).toISOString().slice(0, 'YYYY-MM-DD'.length)
}

export class Feed {
  /** The sum and the hash of the first n readings. */
  readonly #prefixes = [{ sum: 0, chain: 0 }]
  /** Every line so far. */
  text = ''

  get length(): number {
    return this.#prefixes.length - 1
  }

  /** Adds readings, and returns their lines. */
  extend(count: number): string {
    let lines = ''
    for (let i = 0; i < count; i++) {
      const n = this.length + 1
      const { sum, chain } = this.#prefixes.at(-1)!
      this.#prefixes.push({ sum: sum + tenthsOf(n), chain: (chain * 31 + tenthsOf(n)) % 1_000_000_007 })
      lines += `{"time":"${dayOf(n)}T12:00:00Z","tenths":${tenthsOf(n)}}\n`
    }
    this.text += lines
    return lines
  }

  /** Returns n if this is the state after exactly the first n readings, and otherwise undefined. */
  countIfExact({ days, chain }: State): number | undefined {
    const count = days.reduce((total, [, day]) => total + day.count, 0)
    return count <= this.length && isDeepStrictEqual({ days, chain }, this.#stateAfter(count)) ? count : undefined
  }

  #stateAfter(count: number): State {
    const days: State['days'] = []
    for (let from = 0; from < count; from += READINGS_PER_DAY) {
      const to = Math.min(count, from + READINGS_PER_DAY)
      days.push([dayOf(to), { count: to - from, sum: this.#prefixes[to]!.sum - this.#prefixes[from]!.sum }])
    }
    return { days, chain: this.#prefixes[count]!.chain }
  }
}
