import {
  entryProducer,
  findLatest,
  type IndexBounds,
  type KeyIndex,
  type KeyPageRequest,
  type KeyVisitor,
  type ProducerState,
  type ProducerStates,
} from '../../core/keys.js'
import { type Postings, readPostings, selectPostings, visitPostings } from '../../core/postings.js'
import type { Entry } from '../../core/types.js'

/**
 * A KeyIndex for backends that cannot read synchronously. It holds one record per keyed entry and per producer append.
 * The backend reports each change in log order, once it is stored.
 */
export class MemoryKeyIndex implements KeyIndex {
  /** Per key: index and version of each entry, interleaved, oldest first. */
  readonly #postings = new Map<string, number[]>()
  /** The producers before the first of `#changes`. */
  #base: ProducerStates = new Map()
  #changes: ({ index: number; state: ProducerState } | { index: number; states: ProducerStates })[] = []
  /** The producers after all of `#changes`. */
  #latest = new Map<string, ProducerState>()

  /** `entry` must be the object that the codec decoded, not a copy. */
  add(entry: Entry<unknown>): void {
    const { key, index, version } = entry
    if (key !== undefined) {
      const postings = this.#postings.get(key)
      if (postings === undefined) this.#postings.set(key, [index, version!])
      else postings.push(index, version!)
    }
    const state = entryProducer(entry)
    if (state === undefined) return
    this.#changes.push({ index, state })
    this.#latest.set(state.id, state)
  }

  /** Replaces all producers, effective after entry `index`. */
  replaceProducers(index: number, states: ProducerStates): void {
    this.#changes.push({ index, states: new Map(states) })
    this.#latest = new Map(states)
  }

  truncateBefore(firstIndex: number): void {
    for (const [key, postings] of this.#postings) {
      let end = 0
      while (end < postings.length && postings[end]! < firstIndex) end += 2
      if (end === postings.length) this.#postings.delete(key)
      else if (end > 0) postings.splice(0, end)
    }
    this.#base = new Map(this.producersAt(firstIndex - 1))
    this.#changes = this.#changes.filter(({ index }) => index >= firstIndex)
  }

  truncateAfter(lastIndex: number): void {
    for (const [key, postings] of this.#postings) {
      while (postings.length > 0 && postings.at(-2)! > lastIndex) postings.length -= 2
      if (postings.length === 0) this.#postings.delete(key)
    }
    this.#latest = new Map(this.producersAt(lastIndex))
    this.#changes = this.#changes.filter(({ index }) => index <= lastIndex)
  }

  reset(): void {
    this.#postings.clear()
    this.#base = new Map()
    this.#changes = []
    this.#latest = new Map()
  }

  visit(key: string, { firstIndex, lastIndex }: IndexBounds, visitor: KeyVisitor): void {
    const postings = this.#find(key)
    if (postings) visitPostings(postings, lastIndex, (index, version) => index >= firstIndex && visitor(index, version))
  }

  page(key: string, request: KeyPageRequest): number[] {
    const { fromVersion, limit } = request
    const postings = this.#find(key)
    return postings ? readPostings(postings, selectPostings(postings, request, fromVersion), fromVersion, limit) : []
  }

  #find(key: string): Postings | undefined {
    const pairs = this.#postings.get(key)
    return pairs && { count: pairs.length / 2, indexAt: at => pairs[2 * at]!, versionAt: at => pairs[2 * at + 1]! }
  }

  producersAt(index: number): ProducerStates {
    if (index >= (this.#changes.at(-1)?.index ?? 0)) return this.#latest
    let states = new Map(this.#base)
    for (const change of this.#changes) {
      if (change.index > index) break
      if ('states' in change) states = new Map(change.states)
      else states.set(change.state.id, change.state)
    }
    return states
  }

  async keys(prefix: string, range: IndexBounds): Promise<string[]> {
    return [...this.#postings.keys()].filter(key => key.startsWith(prefix) && findLatest(this, key, range).version > 0)
  }

  async query<R>(read: () => R): Promise<R> {
    return read()
  }
}
