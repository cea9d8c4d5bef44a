import { type HashedKey, KeyMemtable } from '../../codec/metadata/key-table.js'

/** A table that has this many keys is replaced as soon as the previous one is committed. */
const KEYS_PER_TABLE = 16_384

/** Its postings are numbered from 0, and hold the entry's index in place of a version. */
class Table {
  readonly keys = new KeyMemtable(0)
  /** 0 while it is empty. */
  lastIndex = 0

  indexOf(key: HashedKey): number | undefined {
    const postings = this.lastIndex === 0 ? undefined : this.keys.find(key)
    return postings?.versionAt(postings.count - 1)
  }

  committed(lastIndex: number): void {
    if (this.lastIndex === 0 || this.lastIndex > lastIndex) return
    this.keys.clear()
    this.lastIndex = 0
  }
}

/**
 * The queued entries that are the first of their key. An import has a new key in each entry, and a Map of those would
 * cost more than writing them.
 */
export class QueuedFirstKeys {
  readonly #key: HashedKey
  #newer: Table | undefined
  #older: Table | undefined

  constructor(key: HashedKey) {
    this.#key = key
  }

  get isInUse(): boolean {
    return this.#newer !== undefined
  }

  /** Returns 0 if the key has no such entry. It can also return an entry that is committed. */
  indexOf(key: string): number {
    if (this.#newer === undefined) return 0
    const hashed = this.#key.set(key)
    return this.#newer.indexOf(hashed) ?? this.#older?.indexOf(hashed) ?? 0
  }

  add(key: string, index: number): void {
    this.#newer ??= new Table()
    const { keys } = this.#newer
    keys.add(this.#key.set(key), keys.postingCount, index)
    this.#newer.lastIndex = index
  }

  committed(lastIndex: number): void {
    if (this.#newer === undefined) return
    this.#older?.committed(lastIndex)
    this.#newer.committed(lastIndex)
    if (this.#newer.keys.postingCount >= KEYS_PER_TABLE && !this.#older?.lastIndex)
      [this.#newer, this.#older] = [this.#older ?? new Table(), this.#newer]
  }

  /** Frees the memory, unless an entry is queued. */
  release(): void {
    if (!this.#newer?.lastIndex && !this.#older?.lastIndex) this.clear()
  }

  clear(): void {
    this.#newer = this.#older = undefined
  }
}
