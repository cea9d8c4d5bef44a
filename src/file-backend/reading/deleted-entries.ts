import { findDeletion, findVersion } from '../../common/deletions.js'
import type { IndexBounds, KeyIndex } from '../../common/keys.js'

const PAGE_ENTRIES = 1 << 15

/** A set of log indexes, as a sparse bitmap. */
export class DeletedEntries {
  size = 0
  readonly #pages = new Map<number, Uint8Array>()

  has(index: number): boolean {
    const bit = index % PAGE_ENTRIES
    return ((this.#pages.get((index - bit) / PAGE_ENTRIES)?.[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0
  }

  /** The number of deleted entries in a range, such as a segment. */
  countIn({ firstIndex, lastIndex }: IndexBounds): number {
    let count = 0
    for (let index = firstIndex; index <= lastIndex; index++) {
      if (!this.#pages.has(Math.floor(index / PAGE_ENTRIES))) index += PAGE_ENTRIES - 1 - (index % PAGE_ENTRIES)
      else if (this.has(index)) count++
    }
    return count
  }

  /** Adds the entries of a key in the range that a later entry in the range deletes. Idempotent. */
  addKey(keyIndex: KeyIndex, key: string, range: IndexBounds): void {
    // A second pass is needed only if the key restarted at version 1 and nothing was deleted since.
    for (let last = keyIndex.lastDeletion(key, range); last !== undefined; ) {
      const history = { firstIndex: range.firstIndex, lastIndex: last.index }
      const deletion = findDeletion(keyIndex, key, history)!
      const liveIndex = findVersion(keyIndex, key, history, deletion.firstVersion) ?? deletion.index
      const older = { firstIndex: range.firstIndex, lastIndex: Math.min(liveIndex, deletion.index) - 1 }
      if (deletion.firstVersion > 1) {
        keyIndex.visit(key, older, index => this.#add(index))
        return
      }
      last = keyIndex.lastDeletion(key, older)
    }
  }

  #add(index: number): true {
    if (!this.has(index)) this.size++
    const bit = index % PAGE_ENTRIES
    const pageNumber = (index - bit) / PAGE_ENTRIES
    if (!this.#pages.has(pageNumber)) this.#pages.set(pageNumber, new Uint8Array(PAGE_ENTRIES / 8))
    this.#pages.get(pageNumber)![bit >> 3]! |= 1 << (bit & 7)
    return true
  }
}
