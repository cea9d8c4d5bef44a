import type { Query } from './range.js'
import { SortedMap } from './sorted-map.js'
import type { Item } from './value.js'

/** A key and its item, which is undefined if the key is deleted. */
export type KeyedItem = readonly [key: string, item: Item | undefined]

interface Change {
  readonly before: Item | undefined
  after: Item | undefined
}

/** What one or more transactions have changed. A key that is back at its first item is no longer listed. */
export class Changes {
  #byKey = new SortedMap<Change>()

  get byKey(): Omit<SortedMap<Readonly<Change>>, 'put'> {
    return this.#byKey
  }

  record(key: string, before: Item | undefined, after: Item | undefined): void {
    if (before === after) return
    const change = this.#byKey.get(key)
    if (change === undefined) this.#byKey.put(key, { before, after })
    else if (change.before === after) this.#byKey.put(key, undefined)
    else change.after = after
  }

  /** Adds the changes that directly follow these. `later` must not be used afterward. */
  absorb(later: Changes): void {
    if (this.#byKey.isEmpty) this.#byKey = later.#byKey
    else for (const [key, { before, after }] of later.#byKey) this.record(key, before, after)
  }

  *items(side: keyof Change): Generator<KeyedItem> {
    for (const [key, change] of this.#byKey) yield [key, change[side]]
  }
}

/**
 * The keys and values in memory. Transactions change one map in place, so their reads merge nothing. Until their changes
 * are committed, the reads of the store get the items that those have replaced, as from the undo log of a database.
 */
export class State {
  readonly #items = new SortedMap<Item>()
  /** Oldest first. */
  #uncommitted: Changes[] = []
  #size = 0

  /** The total size of the items. */
  get size(): number {
    return this.#size
  }

  // ---- the latest state, for transactions

  get(key: string): Item | undefined {
    return this.#items.get(key)
  }

  entries(query: Query): [string, unknown][] {
    return select(this.#items, query, (_key, item) => item)
  }

  /** Returns the item that the key had. */
  put(key: string, item: Item | undefined): Item | undefined {
    const replaced = this.#items.put(key, item)
    this.#size += (item?.size ?? 0) - (replaced?.size ?? 0)
    return replaced
  }

  /** See `SortedMap.scan`. */
  scan(): Iterator<KeyedItem> {
    return this.#items.scan()
  }

  // ---- the committed state, for the store

  /** Keeps changes that have been made from the reads below, until publish() or revert(). */
  hide(changes: Changes): void {
    this.#uncommitted.push(changes)
  }

  /** Idempotent. */
  publish(changes: Changes): void {
    this.#uncommitted = this.#uncommitted.filter(each => each !== changes)
  }

  /** Takes back the latest changes. */
  revert(changes: Changes): void {
    for (const [key, item] of changes.items('before')) this.put(key, item)
    this.publish(changes)
  }

  getCommitted(key: string): Item | undefined {
    const change = this.#oldestChange(key)
    return change === undefined ? this.#items.get(key) : change.before
  }

  committedEntries(query: Query): [string, unknown][] {
    const unchanged = select(this.#items, query, (key, item) => (this.#oldestChange(key) ? undefined : item))
    const replaced = this.#uncommitted.flatMap(({ byKey }) =>
      select(byKey, query, (key, change) => (change === this.#oldestChange(key) ? change.before : undefined)),
    )
    if (replaced.length === 0) return unchanged
    return unchanged
      .concat(replaced)
      .sort(([a], [b]) => (a < b === query.reverse ? 1 : -1))
      .slice(0, query.limit)
  }

  #oldestChange(key: string): Readonly<Change> | undefined {
    for (const { byKey } of this.#uncommitted) {
      const change = byKey.get(key)
      if (change !== undefined) return change
    }
    return undefined
  }
}

/** Returns the keys of the query for which `itemOf` has an item, with its value. */
function select<Value>(
  map: Pick<SortedMap<Value>, 'forEach'>,
  query: Query,
  itemOf: (key: string, value: Value) => Item | undefined,
): [string, unknown][] {
  const entries: [string, unknown][] = []
  if (query.limit === 0) return entries
  map.forEach(query, (key, value) => {
    const item = itemOf(key, value)
    if (item !== undefined) entries.push([key, item.value])
    return entries.length < query.limit
  })
  return entries
}
