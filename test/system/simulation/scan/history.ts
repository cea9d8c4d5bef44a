import { KEYS, type Key } from './plan.js'

export interface Payload {
  /** Unlike an index, it is never reused. */
  id: number
  key: Key
  isDeletion: boolean
}

interface Totals {
  /** The id of the last entry that was applied. */
  id: number
  /** A hash depends on the order, so a skipped, repeated or foreign entry changes it. */
  hashes: Partial<Record<Key, number>>
  /** Includes the entries of deleted keys, so a replay of a compacted log cannot reproduce it. */
  count: number
}

export interface State extends Totals {
  /** The revision whose code has created or last converted it. */
  revision: number
  /** Whether the view was rightly built without the erased entries. */
  mayLackErased: boolean
  ballast: string
}

/** An entry, and the totals that a view must have after it. */
export interface Item extends Totals {
  index: number
  endsBatch: boolean
  /** The index of the last deletion up to this entry, or 0. */
  deletionIndex: number
  previous?: Item
}

/** Changes everything but the id, in place. `firstVersion` stands in for a deletion that compact() has erased. */
export function apply<T extends Totals>(totals: T, { id, key, isDeletion }: Payload, firstVersion?: number): T {
  const { hashes } = totals
  if (isDeletion || firstVersion !== undefined) delete hashes[key]
  if (!isDeletion) hashes[key] = (Math.imul(hashes[key] ?? 7, 31) + id) | 0
  totals.count++
  return totals
}

export function differences(state: State, item: Item, revision: number): string[] {
  const wrong = KEYS.filter(key => state.hashes[key] !== item.hashes[key]).map(key => `key ${key}`)
  if (state.revision !== revision) wrong.push(`revision ${state.revision} instead of ${revision}`)
  const isCountRight = state.mayLackErased ? state.count <= item.count : state.count === item.count
  return isCountRight ? wrong : [...wrong, `a count of ${state.count}`]
}

/** Everything that was appended, including what a truncation or a crash has removed since. */
export class History {
  hasDeletions = false
  readonly #byId: Item[] = [{ id: 0, index: 0, hashes: {}, count: 0, endsBatch: true, deletionIndex: 0 }]
  readonly #byIndex = [...this.#byId]

  get last(): Item {
    return this.#byIndex.at(-1)!
  }

  at(index: number): Item | undefined {
    return this.#byIndex[index]
  }

  itemOf({ id }: { id: number }): Item {
    return this.#byId[id]!
  }

  add(key: Key, { endsBatch = true, isDeletion = false }): Payload {
    const payload = { id: this.#byId.length, key, isDeletion }
    const previous = this.last
    const { index, hashes, count } = previous
    const deletionIndex = isDeletion ? index + 1 : previous.deletionIndex
    const totals = apply({ id: payload.id, hashes: { ...hashes }, count }, payload)
    const item = { ...totals, index: index + 1, endsBatch, deletionIndex, previous }
    this.hasDeletions ||= isDeletion
    this.#byId.push(item)
    this.#byIndex.push(item)
    return payload
  }

  cutAfter(index: number): void {
    this.#byIndex.splice(index + 1)
  }

  /** A restore can bring back entries that were truncated. */
  returnTo(last: Item): void {
    this.cutAfter(last.index)
    for (let item = last; item.previous !== undefined; item = item.previous) this.#byIndex[item.index] = item
  }

  /** The end of an earlier batch, at or after `lowest`. */
  indexBefore(batches: number, lowest: number): number {
    const ends = this.#byIndex.slice(lowest).filter(item => item.endsBatch)
    return ends[Math.max(0, ends.length - 1 - batches)]!.index
  }
}
