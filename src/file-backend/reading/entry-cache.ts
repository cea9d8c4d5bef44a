import { allocateMemory, type Window } from '../../codec/bytes/memory.js'
import type { Format } from '../../codec/record/format.js'
import { sizes } from '../../common/tuning.js'
import type { Entry } from '../../common/types/entries.js'

/** Entries that share a slot displace each other, so the table is kept sparse. */
const SLOTS_PER_ENTRY = 2
const NO_SLOTS = /* @__PURE__ */ new Float64Array(0)
/** Marks an empty slot. It equals no index and lies in no range. */
const NO_INDEX = Number.NaN

/**
 * Keeps the stored bytes of the entries that were last read by index, because the system call costs as much as the rest
 * of such a read. It holds entries and not file pages, since the entries of a key are rarely neighbors.
 *
 * Entries are appended to a queue of pages, and the oldest page is evicted first. Its memory is not reused. An address
 * counts the bytes of all pages so far, so a slot that refers to an evicted page needs no update.
 */
export class EntryCache {
  readonly #format: Pick<Format, 'readEntry'>
  readonly #maxBytes: () => number
  readonly #pageBytes = sizes.cachePageBytes
  /** Oldest first. */
  #pages: Window[] = []
  /** The address of the first page. */
  #start = 0
  /** The number of bytes that are used in the last page. */
  #used = 0
  /** An estimate of the number of entries in the pages. */
  #count = 0
  /** A direct-mapped table of pairs: index and address. The number of pairs is a power of two. */
  #slots = NO_SLOTS

  /** Call `trim()` when `maxBytes` has decreased. */
  constructor(format: Pick<Format, 'readEntry'>, maxBytes: () => number) {
    this.#format = format
    this.#maxBytes = maxBytes
  }

  /** False if the limit is so low that `add()` keeps nothing. */
  get hasBudget(): boolean {
    return this.#maxBytes() >= 2 * this.#pageBytes
  }

  get bytes(): number {
    return this.#pages.length * this.#pageBytes + this.#slots.byteLength
  }

  /**
   * Verifies the entry like one from the file. A mismatch counts as a miss, so that only the file can be reported as
   * corrupt. The payload is a view of a page.
   */
  find(index: number): Entry<Buffer> | undefined {
    if (this.#pages.length === 0) return undefined

    const slot = this.#slotOf(index)
    if (this.#slots[slot] !== index) return undefined

    const offset = this.#slots[slot + 1]! - this.#start
    const isPageEvicted = offset < 0
    if (isPageEvicted) return undefined

    const pageNumber = Math.floor(offset / this.#pageBytes)
    return this.#format.readEntry(this.#pages[pageNumber]!, offset - pageNumber * this.#pageBytes, index)
  }

  /** `stored` includes the entry's padding. Ignores large entries, whose system call is cheap relative to their decoding. */
  add(index: number, stored: Uint8Array): void {
    const size = stored.length
    const isLarge = size > this.#pageBytes / 4
    if (isLarge || !this.hasBudget) return

    const fitsInLastPage = this.#pages.length > 0 && this.#used + size <= this.#pageBytes
    if (!fitsInLastPage) this.#addPage()
    while (this.#slotCount < (this.#count + 1) * SLOTS_PER_ENTRY) this.#doubleSlots()

    this.#pages.at(-1)!.bytes.set(stored, this.#used)
    const slot = this.#slotOf(index)
    this.#slots[slot] = index
    this.#slots[slot + 1] = this.#start + (this.#pages.length - 1) * this.#pageBytes + this.#used
    this.#used += size
    this.#count++

    this.trim()
  }

  /** Forgets the entries from `firstIndex` to `lastIndex`. */
  evict(firstIndex: number, lastIndex: number): void {
    const slots = this.#slots
    // Consecutive indexes have consecutive slots, so a long range needs only one pass over the table.
    const count = Math.min(lastIndex - firstIndex + 1, this.#slotCount)
    for (let i = 0; i < count; i++) {
      const slot = this.#slotOf(firstIndex + i)
      const isInRange = slots[slot]! >= firstIndex && slots[slot]! <= lastIndex
      if (isInRange) slots[slot] = NO_INDEX
    }
  }

  /** Evicts the oldest pages until the cache is within its limit. */
  trim(): void {
    while (this.#pages.length > 0 && this.bytes > this.#maxBytes()) this.#evictPage()
    if (this.#pages.length === 0) this.clear()
  }

  clear(): void {
    this.#pages = []
    this.#count = 0
    this.#slots = NO_SLOTS
  }

  get #slotCount(): number {
    return this.#slots.length / 2
  }

  /** The position in `#slots` of the pair for this index. */
  #slotOf(index: number): number {
    return (index & (this.#slotCount - 1)) * 2
  }

  #addPage(): void {
    this.#pages.push({ ...allocateMemory(this.#pageBytes), start: 0, length: this.#pageBytes })
    this.#used = 0
  }

  #evictPage(): void {
    this.#start += this.#pageBytes
    this.#count -= this.#count / this.#pages.length
    this.#pages.shift()
  }

  /**
   * Both halves start as copies of the old table, so every entry is in its new slot without rehashing. Its other copy
   * is never found, because no later table maps the index to that slot or to a copy of it.
   */
  #doubleSlots(): void {
    const old = this.#slots
    this.#slots = old.length === 0 ? Float64Array.of(NO_INDEX, 0) : new Float64Array(2 * old.length)
    this.#slots.set(old)
    this.#slots.set(old, old.length)
  }
}
