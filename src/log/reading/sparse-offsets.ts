import type { SparseIndex } from '../../codec/metadata/segment-index.js'
import type { Segment } from '../../segments/model/segment.js'
import type { EntryLocation } from './entry-location.js'

/**
 * Where every so many-th entry of a sealed segment lies: out of its index, or what is left of its offset table when there is no room for
 * all of it. Those between are found by walking from one to the next, so a log of a thousand times the memory can be read anywhere at
 * much the same cost.
 */
export class SparseOffsets {
  readonly #places: SparseIndex
  readonly #segment: Segment
  readonly #alignment: number

  constructor(segment: Segment, sparseIndex: SparseIndex, alignment: number) {
    this.#segment = segment
    this.#places = sparseIndex
    this.#alignment = alignment
  }

  get bytes(): number {
    return this.#places.slots.byteLength
  }

  /**
   * What has to be read to find the entry at `index`: from a known one at or before it to the next known one. Nothing where they cannot lie
   * like that: to look through all of a table before its first use took longer than all else of it.
   */
  place(index: number): EntryLocation {
    const { firstIndex, contentStart, end } = this.#segment
    const { slots, stride } = this.#places
    const at = Math.floor((index - firstIndex) / stride)
    const offset = slots[at]! * this.#alignment
    const next = slots[at + 1]
    const limit = next === undefined ? end.offset : next * this.#alignment
    const isPossible = contentStart <= offset && offset < limit && limit <= end.offset
    return { offset, length: isPossible ? limit - offset : 0, skip: (index - firstIndex) % stride }
  }
}
