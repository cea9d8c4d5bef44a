import type { Query } from './range.js'
import { SortedMap } from './sorted-map.js'
import type { Item } from './value.js'

/** A key and its item, which is undefined if the key is deleted. */
export type KeyedItem = readonly [key: string, item: Item | undefined]

interface StoredItem extends Item {
  readonly key: string
}

interface Change {
  readonly key: string
  readonly before: Item | undefined
  readonly after: Item | undefined
}

/** What one or more transactions have changed. A key that was added and deleted again is not listed. */
export class Changes {
  #byKey = new Map<string, Change>()
  /** Built by the first ordered read after a change. */
  #sorted: SortedMap<Change> | undefined

  get byKey(): ReadonlyMap<string, Change> {
    return this.#byKey
  }

  get sorted(): SortedMap<Change> {
    if (this.#sorted === undefined) {
      this.#sorted = new SortedMap()
      for (const change of this.#byKey.values()) this.#sorted.set(change)
    }
    return this.#sorted
  }

  record(key: string, before: Item | undefined, after: Item | undefined): void {
    this.#sorted = undefined
    const change = this.#byKey.get(key)
    const first = change === undefined ? before : change.before
    if (first === undefined && after === undefined) this.#byKey.delete(key)
    else this.#byKey.set(key, { key, before: first, after })
  }

  /** The key must have its first item again. */
  forget(key: string): void {
    this.#sorted = undefined
    this.#byKey.delete(key)
  }

  /** Adds the changes that directly follow these. `later` must not be used afterward. */
  absorb(later: Changes): void {
    this.#sorted = undefined
    if (this.#byKey.size === 0) this.#byKey = later.#byKey
    else for (const { key, before, after } of later.#byKey.values()) this.record(key, before, after)
  }

  *items(side: 'before' | 'after'): Generator<KeyedItem> {
    for (const change of this.#byKey.values()) yield [change.key, change[side]]
  }
}

/**
 * The keys and values in memory. Transactions change one map in place, so their reads merge nothing. Until their changes
 * are committed, the reads of the store get the items that those have replaced, as from the undo log of a database.
 *
 * An item is never modified: put() replaces it. So what a caller has read stays as it was, whatever happens afterward.
 */
export class State {
  readonly #items = new SortedMap<StoredItem>()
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
    return select(this.#items, query, item => item)
  }

  /** Sets the key, or deletes it if `item` is undefined. */
  put(key: string, item: Item | undefined, changes?: Changes): void {
    const before = this.#items.get(key)
    // A step builds an equal string anew each time. The very same one is found faster, and takes no further memory.
    const storedKey = before?.key ?? key
    const after = item && { key: storedKey, value: item.value, size: item.size }
    changes?.record(storedKey, before, after)
    this.#size += (after?.size ?? 0) - (before?.size ?? 0)
    if (after === undefined) this.#items.delete(storedKey)
    else this.#items.set(after)
  }

  /**
   * The state may change between two steps of the scan. Every key that it has at each step comes up, with its item of
   * that moment. That includes a key which was deleted and put back in between.
   */
  *scan(): Generator<KeyedItem> {
    for (const key of this.#items.keys()) {
      const item = this.#items.get(key)
      if (item !== undefined) yield [key, item]
    }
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
    if (this.#uncommitted.length === 0) return this.entries(query)
    const unchanged = select(this.#items, query, item => (this.#oldestChange(item.key) ? undefined : item))
    const replaced = this.#uncommitted.flatMap(({ sorted }) =>
      select(sorted, query, change => (change === this.#oldestChange(change.key) ? change.before : undefined)),
    )
    if (replaced.length === 0 || query.isUnordered) return unchanged.concat(replaced)
    return unchanged
      .concat(replaced)
      .sort(([a], [b]) => (a < b === query.reverse ? 1 : -1))
      .slice(0, query.limit)
  }

  #oldestChange(key: string): Change | undefined {
    for (const { byKey } of this.#uncommitted) {
      const change = byKey.get(key)
      if (change !== undefined) return change
    }
    return undefined
  }
}

/** Returns the keys of the query for which `itemOf` has an item, with its value. */
function select<Member extends { readonly key: string }>(
  map: SortedMap<Member>,
  query: Query,
  itemOf: (member: Member) => Item | undefined,
): [string, unknown][] {
  const entries: [string, unknown][] = []
  if (query.limit === 0) return entries
  map.forEach(query, member => {
    const item = itemOf(member)
    if (item !== undefined) entries.push([member.key, item.value])
    return entries.length < query.limit
  })
  return entries
}
