import { MAX_KEY_BYTES } from '../../common/keys.js'
import type { Postings } from '../../common/postings.js'
import { bisect } from '../../util/arrays.js'
import { copyKey } from '../record/stored-key.js'
import { type HashedKey, hasPrefix, isHigherKey, keyAt } from './hashed-key.js'
import { BLOCK_POSTINGS, type KeyPage } from './key-table.js'

/** Columns of a key's row. */
const HASH = 0
const KEY_OFFSET = 1
const NEWEST = 2
const COUNT = 3
/** Columns of a posting, whose second half is its version. ROW is the end of the key's row, or 0 for an entry without a key. */
const ROW = 0
const PREVIOUS = 1
const WORDS = 4

/**
 * The postings of consecutive entries, in typed arrays that the garbage collector does not have to trace. A writer adds
 * each entry when it accepts it, so one log can span a segment, the queued entries, and their later segments.
 */
export class PostingLog {
  readonly firstIndex: number
  /** The index of the newest posting. */
  lastIndex: number
  /** The entries that have a first version, which takes the place of the version. */
  deletions: PostingLog | undefined
  #rows = new Int32Array(4 * WORDS)
  #rowsEnd = 0
  /** Starts with an empty key, which is lower than any other. */
  #keys = Buffer.from(new ArrayBuffer(2 * (1 + MAX_KEY_BYTES)))
  #keysEnd = 1
  #highestAt = 0
  /** By ordinal. */
  #postings = new Int32Array(4 * WORDS)
  #versions = new Float64Array(this.#postings.buffer)
  /** By row, for long keys: the ordinal of every 128th entry, from which the chain can be entered. */
  readonly #shortcuts = new Map<number, number[]>()
  /** Open addressing. A slot has the number of a row, from 1, in the bits of its mask, and its hash in the others. */
  #slots = new Int32Array(8)
  /** Rows get a slot only when a search needs them, and that for a key above all others does not. */
  #slottedEnd = 0

  constructor(firstIndex: number) {
    this.firstIndex = firstIndex
    this.lastIndex = firstIndex - 1
  }

  /** Call in index order. */
  add(key: HashedKey, index: number, version: number, firstVersion?: number): void {
    const isHighest = isHigherKey(key.bytes, 0, this.#keys, this.#highestAt)
    if (isHighest) this.#highestAt = this.#keysEnd
    const found = isHighest ? -1 : this.#search(key)
    const row = found < 0 ? this.#addRow(key) : found

    const ordinal = index - this.firstIndex
    if (WORDS * ordinal >= this.#postings.length) {
      this.#postings = grow(this.#postings, WORDS * (ordinal + 1))
      this.#versions = new Float64Array(this.#postings.buffer)
    }
    this.#postings[WORDS * ordinal + ROW] = row + WORDS
    this.#postings[WORDS * ordinal + PREVIOUS] = this.#rows[row + NEWEST]!
    this.#versions[2 * ordinal + 1] = version
    this.#rows[row + NEWEST] = ordinal
    this.lastIndex = index

    const count = ++this.#rows[row + COUNT]!
    if (count === BLOCK_POSTINGS) this.#shortcuts.set(row, [])
    if (count % BLOCK_POSTINGS === 0) this.#shortcuts.get(row)!.push(ordinal)
    if (firstVersion === undefined) return
    this.deletions ??= new PostingLog(this.firstIndex)
    this.deletions.add(key, index, firstVersion)
  }

  /** The index of the key's newest entry, or 0. */
  newest(key: HashedKey): number {
    const row = this.#rowOf(key)
    return row < 0 ? 0 : this.firstIndex + this.#rows[row + NEWEST]!
  }

  /** Undefined if the entry has no posting. */
  versionAt(index: number): number | undefined {
    const ordinal = index - this.firstIndex
    return index <= this.lastIndex && this.hasPosting(ordinal) ? this.versionOf(ordinal) : undefined
  }

  /** For an entry that has a posting. */
  keyAt(index: number): string {
    return keyAt(this.#keys, this.keyOffsetOf(index - this.firstIndex))
  }

  /**
   * A log with at least the postings after `index`, or undefined if there are none. It copies them only if that leaves
   * out as many entries, so the cost for each entry is constant however many segments are queued.
   */
  after(index: number, scratch: HashedKey): PostingLog | undefined {
    if (this.lastIndex <= index) return undefined
    if (this.lastIndex - index > index - this.firstIndex + 1) return this
    const rest = new PostingLog(index + 1)
    for (let next = index + 1; next <= this.lastIndex; next++) {
      const row = this.#rowAt(next - this.firstIndex)
      if (row < 0) continue
      const key = scratch.setStored(this.#keys, this.#rows[row + KEY_OFFSET]!)
      rest.add(key, next, this.versionAt(next)!, this.deletions?.versionAt(next))
    }
    return rest
  }

  /** The key's postings from `firstIndex` on. */
  find(key: HashedKey, firstIndex: number): Postings | undefined {
    const row = this.#rowOf(key)
    const isFound = row >= 0 && this.firstIndex + this.#rows[row + NEWEST]! >= firstIndex
    return isFound ? this.#postingsOf(row, firstIndex) : undefined
  }

  #postingsOf(row: number, firstIndex: number): Postings {
    const count = this.#rows[row + COUNT]!
    const newest = this.#rows[row + NEWEST]!
    let at = count - 1
    let ordinal = newest
    const seek = (position: number): number => {
      if (position > at || at - position >= BLOCK_POSTINGS) {
        const block = Math.floor(position / BLOCK_POSTINGS)
        at = Math.min(count, (block + 1) * BLOCK_POSTINGS) - 1
        ordinal = this.#shortcuts.get(row)?.[block] ?? newest
      }
      for (; at > position; at--) ordinal = this.#postings[WORDS * ordinal + PREVIOUS]!
      return ordinal
    }
    const start = firstIndex - this.firstIndex
    const skipped = start === 0 ? 0 : bisect(0, count, position => seek(position) >= start)
    return {
      count: count - skipped,
      indexAt: position => this.firstIndex + seek(skipped + position),
      versionAt: position => this.#versions[2 * seek(skipped + position) + 1]!,
    }
  }

  /** Implements `KeyTable.keys` for the postings from `firstIndex` on. */
  keys(firstIndex: number, from: number, count: number, prefix: Uint8Array | undefined): KeyPage {
    const keys: string[] = []
    let row = from
    for (; row < this.#rowsEnd && row < from + WORDS * count; row += WORDS) {
      const at = this.#rows[row + KEY_OFFSET]!
      const isInRange = this.firstIndex + this.#rows[row + NEWEST]! >= firstIndex
      if (isInRange && hasPrefix(this.#keys, at, prefix)) keys.push(keyAt(this.#keys, at))
    }
    return { keys, next: row < this.#rowsEnd ? row : undefined }
  }

  // ---- Postings by ordinal, which is the index minus `firstIndex`

  hasPosting(ordinal: number): boolean {
    return this.#rowAt(ordinal) >= 0
  }

  /** The ordinal of the key's previous entry, or -1. */
  previousOf(ordinal: number): number {
    return this.#postings[WORDS * ordinal + PREVIOUS]!
  }

  versionOf(ordinal: number): number {
    return this.#versions[2 * ordinal + 1]!
  }

  hashOf(ordinal: number): number {
    return this.#rows[this.#rowAt(ordinal) + HASH]!
  }

  /** Where `storedKeys` has the entry's key. */
  keyOffsetOf(ordinal: number): number {
    return this.#rows[this.#rowAt(ordinal) + KEY_OFFSET]!
  }

  /** Valid until the next add(). Offset 0 has an empty key. */
  get storedKeys(): Buffer {
    return this.#keys
  }

  /** The ordinal of the newest entry up to `end` that has the same key. */
  newestOf(ordinal: number, end: number): number {
    const row = this.#rowAt(ordinal)
    const newest = this.#rows[row + NEWEST]!
    return newest <= end ? newest : this.#searchNewest(row, end)
  }

  /** A separate method, because its closure would make V8 allocate a context for every key. */
  #searchNewest(row: number, end: number): number {
    const { count, indexAt } = this.#postingsOf(row, this.firstIndex)
    return indexAt(bisect(0, count, position => indexAt(position) > this.firstIndex + end) - 1) - this.firstIndex
  }

  // ---- Rows

  #rowAt(ordinal: number): number {
    return this.#postings[WORDS * ordinal + ROW]! - WORDS
  }

  #rowOf(key: HashedKey): number {
    return isHigherKey(key.bytes, 0, this.#keys, this.#highestAt) ? -1 : this.#search(key)
  }

  #search(key: HashedKey): number {
    if (this.#slottedEnd < this.#rowsEnd) this.#fillSlots()
    const slots = this.#slots
    const mask = slots.length - 1
    for (let slot = key.hash & mask; slots[slot] !== 0; slot = (slot + 1) & mask) {
      if (((slots[slot]! ^ key.hash) & ~mask) !== 0) continue
      const row = WORDS * ((slots[slot]! & mask) - 1)
      if (key.isAt(this.#keys, this.#rows[row + KEY_OFFSET]!)) return row
    }
    return -1
  }

  #fillSlots(): void {
    const keyCount = this.#rowsEnd / WORDS
    if (2 * keyCount > this.#slots.length) {
      this.#slots = new Int32Array(2 ** Math.ceil(Math.log2(2 * keyCount)))
      this.#slottedEnd = 0
    }
    const slots = this.#slots
    const mask = slots.length - 1
    for (let row = this.#slottedEnd; row < this.#rowsEnd; row += WORDS) {
      const hash = this.#rows[row + HASH]!
      let slot = hash & mask
      while (slots[slot] !== 0) slot = (slot + 1) & mask
      slots[slot] = (hash & ~mask) | (row / WORDS + 1)
    }
    this.#slottedEnd = this.#rowsEnd
  }

  #addRow(key: HashedKey): number {
    const row = this.#rowsEnd
    this.#rowsEnd += WORDS
    if (this.#rowsEnd > this.#rows.length) this.#rows = grow(this.#rows, this.#rowsEnd)
    if (this.#keysEnd + key.bytes.length > this.#keys.length)
      this.#keys = Buffer.from(grow(new Int32Array(this.#keys.buffer), 0).buffer)
    this.#rows[row + HASH] = key.hash
    this.#rows[row + KEY_OFFSET] = this.#keysEnd
    this.#rows[row + NEWEST] = -1
    this.#keysEnd = copyKey(key.bytes, 0, this.#keys, this.#keysEnd)
    return row
  }
}

function grow(array: Int32Array, minLength: number): Int32Array<ArrayBuffer> {
  const grown = new Int32Array(Math.max(minLength, 2 * array.length))
  grown.set(array)
  return grown
}
