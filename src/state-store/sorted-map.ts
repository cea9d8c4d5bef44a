import { bisect } from '../util/arrays.js'
import type { Span } from './range.js'

/** Bounds the work of one call: sorting or splitting a block takes about a millisecond. */
const MAX_BLOCK_KEYS = 2048
/** A block that is not sorted is split at the median of every nth key. */
const SAMPLE_STRIDE = 64

interface Block<Value> {
  /** No key of this block is lower, and every key of an earlier block is. */
  start: string
  readonly values: Map<string, Value>
  /** Set by the first ordered read of the block, so that keys which nobody reads in order are never sorted. */
  sortedKeys: string[] | undefined
}

/**
 * A map with ordered reads, like a B+ tree of two levels whose leaves are hash tables. One `Map` for all keys would stop
 * the process each time it grows, would hold at most 2^24 of them, and would need a sort of all for an ordered read.
 */
export class SortedMap<Value> {
  /** In ascending order. The first starts at ''. A block is empty only if it is the only one. */
  readonly #blocks: Block<Value>[] = [{ start: '', values: new Map(), sortedKeys: undefined }]

  get isEmpty(): boolean {
    return this.#blocks[0]!.values.size === 0
  }

  get(key: string): Value | undefined {
    return this.#blocks[this.#blockOf(key)]!.values.get(key)
  }

  /** Sets the key, or deletes it if `value` is undefined. Returns the value that it had. */
  put(key: string, value: Value | undefined): Value | undefined {
    const at = this.#blockOf(key)
    const { values, sortedKeys } = this.#blocks[at]!
    const previous = values.get(key)
    if (value !== undefined) {
      values.set(key, value)
      if (previous !== undefined) return previous
      sortedKeys?.splice(countBelow(sortedKeys, key), 0, key)
      if (values.size === MAX_BLOCK_KEYS) this.#split(at)
    } else if (previous !== undefined) {
      values.delete(key)
      sortedKeys?.splice(countBelow(sortedKeys, key), 1)
      if (values.size === 0) this.#remove(at)
    }
    return previous
  }

  /** Visits the keys of the span in order, until `visit` returns false. It must not change the map. */
  forEach({ start, end, reverse }: Span, visit: (key: string, value: Value) => boolean): void {
    const first = this.#blockOf(start)
    const last = end === undefined ? this.#blocks.length - 1 : this.#blockOf(end)
    for (let n = 0; n <= last - first; n++) {
      const block = this.#blocks[reverse ? last - n : first + n]!
      block.sortedKeys ??= [...block.values.keys()].sort()
      const { sortedKeys, values } = block
      const low = countBelow(sortedKeys, start)
      const high = end === undefined ? sortedKeys.length : countBelow(sortedKeys, end)
      for (let i = 0; i < high - low; i++) {
        const key = sortedKeys[reverse ? high - 1 - i : low + i]!
        if (!visit(key, values.get(key)!)) return
      }
    }
  }

  /** In no particular order. The map must not change meanwhile. */
  *[Symbol.iterator](): Generator<[string, Value]> {
    for (const { values } of this.#blocks) yield* values
  }

  /** Like the iterator, but the map may change. Every key that it has all the while comes up, with its current value. */
  *scan(): Generator<[string, Value]> {
    for (let start: string | undefined = ''; start !== undefined; ) {
      const at = this.#blockOf(start)
      const keys = [...this.#blocks[at]!.values.keys()]
      start = this.#blocks[at + 1]?.start
      for (const key of keys) {
        const value = this.get(key)
        if (value !== undefined) yield [key, value]
      }
    }
  }

  /** Most maps have one block, and this runs for every get() and set() of a step. */
  #blockOf(key: string): number {
    const blocks = this.#blocks
    return blocks.length === 1 ? 0 : bisect(1, blocks.length, at => blocks[at]!.start > key) - 1
  }

  #split(at: number): void {
    const { values, sortedKeys } = this.#blocks[at]!
    const sample = sortedKeys ?? [...values.keys()].filter((_, i) => i % SAMPLE_STRIDE === 0).sort()
    const middle = sample.length >> 1
    const upper = { start: sample[middle]!, values: new Map<string, Value>(), sortedKeys: sortedKeys?.splice(middle) }
    values.forEach((value, key) => {
      if (key < upper.start) return
      upper.values.set(key, value)
      values.delete(key)
    })
    this.#blocks.splice(at + 1, 0, upper)
  }

  #remove(at: number): void {
    if (this.#blocks.length === 1) return
    this.#blocks.splice(at, 1)
    this.#blocks[0]!.start = ''
  }
}

function countBelow(sortedKeys: readonly string[], key: string): number {
  return bisect(0, sortedKeys.length, i => sortedKeys[i]! >= key)
}
