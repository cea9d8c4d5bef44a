import type { WalOptions } from '../../../../src/index.js'
import { Random } from '../../../helpers/random.js'

export const KEYS = ['a', 'b', 'c']
/** The consumer that holds a log with retention. */
export const HOLDER = 'holder'

export interface Value {
  id: number
  /** The values of one call share this, and have consecutive ids. */
  group: number
  endsBatch: boolean
  length: number
  text: string
}

/** What a caller writes to a stream. */
export interface Upload {
  input: 'data' | 'entry' | 'batch' | 'lines'
  values: Value[]
  chunks: unknown[]
}

export const textOf = (id: number, length: number) => String.fromCharCode(97 + (id % 26)).repeat(length)

/** The choices of a seed, and what outlives a process. */
export class World {
  readonly random: Random
  readonly options: WalOptions
  readonly truncatesTail: boolean
  readonly truncatesHead: boolean
  /** Repeatable uploads have `uniqueBy` instead of a producer. */
  readonly importsById: boolean
  /** The uploads with a producer, which any process may repeat. */
  readonly uploads: Upload[] = []
  /** The inputs of streams with `uniqueBy`, which any process may repeat. */
  readonly exports: Value[][] = []
  /** The inputs of atomicWritable(), which any process may repeat. */
  readonly requests: Value[][] = []
  /** The key that each value was written with, by id, if it is one of `KEYS`. */
  readonly keys = new Map<number, string | undefined>()
  /** The application has allowed the deletion of the entries up to here. */
  releasedIndex = 0
  nextId = 1
  readonly #maxLength: number
  readonly #firstKeyedId: number

  constructor(seed: number) {
    const random = (this.random = new Random(seed))
    const bounds = { maxBytes: 262_144, holdForConsumers: [HOLDER], deleteConsumed: random.chance(0.3) }
    const retention = random.maybe(0.45, bounds)
    this.options = {
      sync: random.pick('always', 'always', 'never', { intervalMs: 2 }, { intervalMs: 10 }, { intervalMs: 60_000 }),
      format: random.pick('binary', 'binary', 'ndjson'),
      segmentMaxBytes: random.pick(16_384, 65_536, 131_072),
      highWaterMark: random.pick(512, 8192, 100_000, 8 << 20),
      reserveBytes: 65_536,
      inlineIo: random.chance(0.3),
      rotation: random.maybe(0.15, { maxEntries: 20 }),
      compression: random.maybe(0.1, 'gzip'),
      retention,
    }
    this.truncatesTail = random.chance(0.25)
    this.truncatesHead = retention === undefined && random.chance(0.3)
    this.importsById = seed % 3 === 0 && retention === undefined && !this.truncatesHead
    this.#maxLength = retention ? random.pick(1500, 4000, 9000) : random.pick(10, 300, 3000)
    this.#firstKeyedId = random.pick(0, 150, Infinity)
  }

  /** A log takes shortcuts until it has seen a key. */
  get usesKeys(): boolean {
    return this.nextId >= this.#firstKeyedId
  }

  release(index: number): void {
    this.releasedIndex = Math.max(this.releasedIndex, index)
  }

  createValues(count: number, batchSize: number): Value[] {
    const { random, nextId: group } = this
    const isLarge = count === 1 && this.options.retention !== undefined && random.chance(0.05)
    return Array.from({ length: count }, (_, position) => {
      const id = this.nextId++
      const length = isLarge ? 60_000 + random.below(37_000) : random.below(this.#maxLength)
      const endsBatch = position === count - 1 || (position + 1) % batchSize === 0
      return { id, group, endsBatch, length, text: textOf(id, length) }
    })
  }
}
