import { randomBytes } from 'node:crypto'
import { HashedKey } from '../../codec/keys/hashed-key.js'
import { type IndexBounds, type KeyPageRequest, type KeyVisitor, MAX_KEY_BYTES, PAGE_KEYS } from '../../common/keys.js'
import { readPostings, selectPostings } from '../../common/postings.js'

const PAGE_ENTRIES = 1024
// The fields of an entry in its page.
const VERSION = 0
const PREVIOUS = 1
const SEQ = 2
const FIELDS = 3
/** A key record is: | index of its newest entry f64 | length u8 | key | */
const KEY_AT = 9
const MAX_RECORD_BYTES = KEY_AT + MAX_KEY_BYTES

/**
 * Maps keys to their entries. A hash table with linear probing finds a key's newest entry, and each entry links to the
 * previous one. That takes 24 bytes per entry, and about 20 per key in addition to the key.
 *
 * Everything is in typed arrays. A Map of arrays would take three times as much, count against the heap limit, and
 * end at 2^24 keys.
 */
export class KeyTable {
  readonly #pages = new Map<number, Float64Array>()
  /** Its seed is random, so that untrusted keys cannot be chosen to collide. */
  readonly #hashedKey = new HashedKey(randomBytes(4).toString('hex'))
  /** Offset 0 is unused, because it marks a free slot. */
  #records = Buffer.alloc(2 * MAX_RECORD_BYTES)
  #end = 1
  #keyCount = 0
  /** The indexes of the key that was paged last, oldest first. Each page would otherwise follow all of its links. */
  #paged: { key: string; indexes: number[] } | undefined
  /** Offsets in `#records`. The length is a power of two. */
  #slots = new Uint32Array(16)

  /** Indexes must increase. `seq` is the message that contains the entry. */
  add(key: string, index: number, version: number, seq: number): void {
    const slot = this.#findSlot(key)
    if (this.#paged?.key === key) this.#paged.indexes.push(index)
    const isNew = this.#slots[slot] === 0
    if (isNew) this.#slots[slot] = this.#end
    const record = this.#slots[slot]!
    const pageNumber = Math.floor(index / PAGE_ENTRIES)
    if (!this.#pages.has(pageNumber)) this.#pages.set(pageNumber, new Float64Array(PAGE_ENTRIES * FIELDS))
    const page = this.#pages.get(pageNumber)!
    const at = (index % PAGE_ENTRIES) * FIELDS
    page[at + VERSION] = version
    page[at + PREVIOUS] = isNew ? 0 : this.#records.readDoubleLE(record)
    page[at + SEQ] = seq
    this.#records.writeDoubleLE(index, record)
    if (!isNew) return
    this.#end = this.#recordEnd(record)
    if (this.#end + MAX_RECORD_BYTES > this.#records.length) this.#resizeRecords()
    if (++this.#keyCount > 0.75 * this.#slots.length) this.#rehash()
  }

  visit(key: string, { firstIndex, lastIndex }: IndexBounds, visitor: KeyVisitor): void {
    const record = this.#slots[this.#findSlot(key)]!
    let index = record === 0 ? 0 : this.#records.readDoubleLE(record)
    for (; index > 0 && index >= firstIndex; index = this.#field(index, PREVIOUS))
      if (index <= lastIndex && !visitor(index, this.#field(index, VERSION))) return
  }

  page(key: string, request: KeyPageRequest): number[] {
    if (this.#paged?.key !== key) {
      const found: number[] = []
      this.visit(key, { firstIndex: 1, lastIndex: Infinity }, index => found.push(index) > 0)
      // The oldest link can point into a page that was freed.
      this.#paged = { key, indexes: found.filter(index => this.#field(index, VERSION) > 0).reverse() }
    }
    const { indexes } = this.#paged
    const postings = {
      count: indexes.length,
      indexAt: (at: number) => indexes[at]!,
      versionAt: (at: number) => this.#field(indexes[at]!, VERSION),
    }
    const { fromVersion, limit } = request
    return readPostings(postings, selectPostings(postings, request, fromVersion), fromVersion, limit)
  }

  /** The message that contains a keyed entry, or 0. */
  seqOf(index: number): number {
    return this.#field(index, SEQ)
  }

  /** Yields pages of keys. The table may change between two pages. */
  *keys({ firstIndex, lastIndex }: IndexBounds): Generator<string[], void> {
    const [records, end] = [this.#records, this.#end]
    for (let record = 1; record < end; ) {
      const keys: string[] = []
      for (let count = 0; count < PAGE_KEYS && record < end; count++) {
        const keyEnd = record + KEY_AT + records[record + KEY_AT - 1]!
        let index = records.readDoubleLE(record)
        while (index > lastIndex) index = this.#field(index, PREVIOUS)
        if (index >= firstIndex) keys.push(records.toString('utf8', record + KEY_AT, keyEnd))
        record = keyEnd
      }
      yield keys
    }
  }

  /** Frees the memory of earlier entries, and of the keys that have no others. Visits every key. */
  truncateBefore(firstIndex: number): void {
    for (const pageNumber of this.#pages.keys())
      if ((pageNumber + 1) * PAGE_ENTRIES <= firstIndex) this.#pages.delete(pageNumber)
    this.#paged = undefined
    // A copy, because keys() may be reading the records that are about to move.
    this.#records = Buffer.from(this.#records)
    let end = 1
    for (let record = 1, next = 0; record < this.#end; record = next) {
      next = this.#recordEnd(record)
      if (this.#records.readDoubleLE(record) < firstIndex) this.#keyCount--
      else end += this.#records.copy(this.#records, end, record, next)
    }
    this.#end = end
    this.#resizeRecords()
    this.#rehash()
  }

  #field(index: number, field: number): number {
    return this.#pages.get(Math.floor(index / PAGE_ENTRIES))?.[(index % PAGE_ENTRIES) * FIELDS + field] ?? 0
  }

  #recordEnd(record: number): number {
    return record + KEY_AT + this.#records[record + KEY_AT - 1]!
  }

  /** The slot that has the key, or the free one for it. Leaves the key at `#end`, where add() can keep it. */
  #findSlot(key: string): number {
    this.#records[this.#end + KEY_AT - 1] = this.#records.write(key, this.#end + KEY_AT, MAX_KEY_BYTES)
    return this.#probe(this.#end)
  }

  #probe(record: number): number {
    const records = this.#records
    const end = this.#recordEnd(record)
    const mask = this.#slots.length - 1
    const { hash } = this.#hashedKey.setStored(records, record + KEY_AT - 1)
    for (let slot = hash & mask; ; slot = (slot + 1) & mask) {
      const other = this.#slots[slot]!
      if (other === 0) return slot
      let at = record + KEY_AT - 1
      while (at < end && records[at] === records[at - record + other]) at++
      if (at === end) return slot
    }
  }

  #resizeRecords(): void {
    if (this.#end + MAX_RECORD_BYTES >= 2 ** 32) throw new RangeError('The keys of a JetStream log exceed 4 GiB')
    const records = Buffer.alloc(Math.min(2 ** 32, Math.ceil(1.125 * this.#end) + 2 * MAX_RECORD_BYTES))
    this.#records.copy(records, 0, 0, this.#end)
    this.#records = records
  }

  #rehash(): void {
    this.#slots = new Uint32Array(2 ** Math.ceil(Math.log2(1.5 * this.#keyCount + 16)))
    for (let record = 1; record < this.#end; record = this.#recordEnd(record)) this.#slots[this.#probe(record)] = record
  }
}
