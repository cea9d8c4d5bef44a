import type { Chunk, Entry } from '../core/types.js'

/** A chunk whose entries are handed out one by one. Those that are removed before their turn are dropped. */
export class ChunkInHand<T> {
  #entries: readonly Entry<T>[] = []
  #place = 0
  /** Last index of the range that the entries are of. */
  #lastIndex = 0
  /** Of what was handed out: with the last entry goes what the filter dropped behind it. */
  #passed = 0
  /** The next one is being read. */
  #isEmpty = true

  get passed(): number {
    return this.#passed
  }

  fill(chunk: Chunk<T>): void {
    this.#entries = chunk
    this.#place = 0
    this.#lastIndex = chunk.lastIndex
    this.#passed = chunk.firstIndex - 1
    this.#isEmpty = false
  }

  take(): Entry<T> | undefined {
    const entry = this.#entries[this.#place++]
    if (entry === undefined) this.#isEmpty = true
    else this.#passed = this.#place === this.#entries.length ? this.#lastIndex : entry.index
    return entry
  }

  /** Gives up what is left of it. */
  drop(): undefined {
    this.#isEmpty = true
  }

  /** As `onTakenBack` of a cursor. One that is being read counts as handed out, as with chunks. */
  readonly takenBack = (kept: number, next: number): number => {
    if (this.#isEmpty) return next - 1
    if (this.#lastIndex > kept) {
      this.#entries = this.#entries.filter(({ index }, place) => place < this.#place || index <= kept)
      this.#lastIndex = Math.max(this.#passed, kept)
    }
    return this.#lastIndex
  }
}
