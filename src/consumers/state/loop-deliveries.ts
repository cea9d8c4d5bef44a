/**
 * What the latest `for await` loop has received. A loop calls checkpoint() with a bare index, so only this tells whether
 * that index was delivered before a seek, which it would undo.
 *
 * It outlasts the loop, which may checkpoint after its `break`. It is cleared by the next reader, by a seek after the
 * loop has ended, and when the loop's handle closes.
 */
export class LoopDeliveries {
  #handle: object | undefined
  #lastBeforeSeek = 0
  #lastSinceSeek = 0
  #passedIndex = 0

  /** The loop has asked for the entries after this index. */
  get passedIndex(): number {
    return this.#passedIndex
  }

  record(handle: object, index: number): void {
    this.#handle = handle
    this.#lastSinceSeek = index
  }

  /** The loop asks for more. `index` is the last entry that it has received, or that a filter has withheld. */
  pass(index: number = this.#lastSinceSeek): void {
    this.#passedIndex = Math.max(this.#passedIndex, index)
  }

  onSeek(): void {
    this.#lastBeforeSeek = Math.max(this.#lastBeforeSeek, this.#lastSinceSeek)
    this.#lastSinceSeek = 0
    this.#passedIndex = 0
  }

  onClose(handle: object): void {
    if (handle === this.#handle) this.clear()
  }

  clear(): void {
    this.#handle = undefined
    this.#lastBeforeSeek = 0
    this.#lastSinceSeek = 0
    this.#passedIndex = 0
  }

  /** Whether the loop had reached this index before a seek, and has not reached it again since. */
  isVoid(index: number): boolean {
    return index > this.#lastSinceSeek && index <= this.#lastBeforeSeek
  }
}
