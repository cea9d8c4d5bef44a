import type { Key } from './plan.js'

export interface Payload {
  /** Unlike an index, it is never reused. */
  id: number
  key: Key
  isDeletion: boolean
}

export type Hashes = Partial<Record<Key, number>>

export interface State {
  /** The id of the last entry that was applied. */
  id: number
  hashes: Hashes
}

/** An entry, and the state that a view must have after it. */
export interface Item extends State {
  index: number
  endsBatch: boolean
}

/** A hash depends on the order, so a skipped, repeated or foreign entry changes it. */
export function addToHashes(hashes: Hashes, { id, key, isDeletion }: Payload): void {
  if (isDeletion) delete hashes[key]
  else hashes[key] = (Math.imul(hashes[key] ?? 7, 31) + id) | 0
}

/** The model: everything that was appended, including what a truncation or a crash has removed since. */
export class History {
  readonly #byId: Item[] = [{ id: 0, index: 0, hashes: {}, endsBatch: true }]
  readonly #byIndex = [...this.#byId]

  get last(): Item {
    return this.#byIndex.at(-1)!
  }

  at(index: number): Item | undefined {
    return this.#byIndex[index]
  }

  itemOf({ id }: State): Item {
    return this.#byId[id]!
  }

  add(key: Key, { endsBatch = true, isDeletion = false }): Payload {
    const payload = { id: this.#byId.length, key, isDeletion }
    const hashes = { ...this.last.hashes }
    addToHashes(hashes, payload)
    const item = { id: payload.id, index: this.last.index + 1, hashes, endsBatch }
    this.#byId.push(item)
    this.#byIndex.push(item)
    return payload
  }

  cutAfter(index: number): void {
    this.#byIndex.splice(index + 1)
  }

  /** The end of an earlier batch, at or after `lowest`. */
  indexBefore(batches: number, lowest: number): number {
    const ends = this.#byIndex.slice(lowest).filter(item => item.endsBatch)
    return ends[Math.max(0, ends.length - 1 - batches)]!.index
  }
}
