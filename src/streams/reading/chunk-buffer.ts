import type { DroppedEntries, ReaderBuffer } from '../../common/backend/cursor.js'
import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'

export const EMPTY_CHUNK: Chunk<never> = Object.freeze(Object.assign([], { firstIndex: 0, lastIndex: 0 }))

/** The entries that an iterator or a stream has read but not yet returned. */
export class ChunkBuffer<T> implements ReaderBuffer<T> {
  /** The next index to return, in the direction of the read. Follows the entry that was taken last. */
  nextIndex = 0
  readonly #isReverse: boolean
  #chunk: Chunk<T> = EMPTY_CHUNK
  #position = 0
  #highestTaken = 0

  constructor(isReverse = false) {
    this.#isReverse = isReverse
  }

  get isEmpty(): boolean {
    return this.#chunk === EMPTY_CHUNK
  }

  fill(chunk: Chunk<T>): void {
    if (chunk.length === 0) return
    this.#chunk = chunk
    this.#position = 0
    this.nextIndex = this.#isReverse ? chunk.lastIndex : chunk.firstIndex
  }

  /** The buffer must not be empty. */
  take(): Entry<T> {
    const entry = this.#chunk[this.#position++]!
    this.#advancePast(entry.index)
    if (this.#position === this.#chunk.length) this.#chunk = EMPTY_CHUNK
    return entry
  }

  /** Takes up to `limit` entries of a chunk from which none was taken yet, and drops the rest. */
  takeChunk(limit: number): Chunk<T> {
    const chunk = this.#chunk.length < limit ? this.#chunk : firstEntries(this.#chunk, limit, this.#isReverse)
    this.#advancePast(chunk[0]!.index)
    this.#advancePast(chunk.at(-1)!.index)
    this.#chunk = EMPTY_CHUNK
    return chunk
  }

  drop(): DroppedEntries {
    const resumeAt = this.isEmpty ? undefined : this.#chunk[this.#position]!.index
    this.#chunk = EMPTY_CHUNK
    return { resumeAt, highestReturned: this.#highestTaken }
  }

  #advancePast(index: number): void {
    this.nextIndex = this.#isReverse ? index - 1 : index + 1
    if (index > this.#highestTaken) this.#highestTaken = index
  }
}

function firstEntries<T>(chunk: Chunk<T>, count: number, isReverse: boolean): Chunk<T> {
  const { index } = chunk[count - 1]!
  const range = { firstIndex: isReverse ? index : chunk.firstIndex, lastIndex: isReverse ? chunk.lastIndex : index }
  return Object.assign(chunk.slice(0, count), range)
}
