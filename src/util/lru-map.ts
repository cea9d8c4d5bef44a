interface Link {
  older: Link
  newer: Link
}

interface Item<Key, Value> extends Link {
  readonly key: Key
  value: Value
}

/**
 * A map that knows its least recently used key. The caller evicts, because each cache has its own kind of limit.
 *
 * The insertion order of a Map serves only for a few dozen keys. V8 keeps deleted items until its table is full, so
 * deleting and setting one key repeatedly takes time in proportion to the size of the Map, and so does finding the first key.
 */
export class LruMap<Key, Value> {
  readonly #items = new Map<Key, Item<Key, Value>>()
  /** Closes the ring of items. It follows the newest one, and precedes the oldest. */
  readonly #end = {} as Link

  constructor() {
    connect(this.#end, this.#end)
  }

  get size(): number {
    return this.#items.size
  }

  /** The least recently used key, or undefined if the map is empty. */
  get oldestKey(): Key | undefined {
    return this.size === 0 ? undefined : (this.#end.newer as Item<Key, Value>).key
  }

  /** Does not count as a use. */
  peek(key: Key): Value | undefined {
    return this.#items.get(key)?.value
  }

  /** Counts as a use. */
  get(key: Key): Value | undefined {
    return this.#use(key)?.value
  }

  /** Counts as a use. */
  set(key: Key, value: Value): void {
    const known = this.#use(key)
    if (known !== undefined) {
      known.value = value
      return
    }

    const item = { key, value, older: this.#end, newer: this.#end }
    this.#items.set(key, item)
    this.#append(item)
  }

  delete(key: Key): void {
    const item = this.#items.get(key)
    if (item === undefined) return
    this.#items.delete(key)
    connect(item.older, item.newer)
  }

  clear(): void {
    this.#items.clear()
    connect(this.#end, this.#end)
  }

  #use(key: Key): Item<Key, Value> | undefined {
    const item = this.#items.get(key)
    if (item === undefined) return undefined
    connect(item.older, item.newer)
    this.#append(item)
    return item
  }

  #append(item: Link): void {
    connect(this.#end.older, item)
    connect(item, this.#end)
  }
}

function connect(older: Link, newer: Link): void {
  older.newer = newer
  newer.older = older
}
