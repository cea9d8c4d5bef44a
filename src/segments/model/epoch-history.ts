import type { Epoch } from '../../codec/record/format.js'
import { epochAt, mergeEpochs } from './epoch.js'

/**
 * The epochs of a log. The latest ones are known from the manifest and the headers; those before are read from the segments when
 * somebody asks for one, which most programs never do.
 */
export class EpochHistory {
  /** Oldest first; replaced, never changed. */
  #known: readonly Epoch[]
  readonly #read: () => readonly Epoch[]
  #isRead = false

  /** `read`: the epochs that the segments name. */
  constructor(known: readonly Epoch[], read: () => readonly Epoch[]) {
    this.#known = mergeEpochs(known)
    this.#read = read
  }

  add(epoch: Epoch): void {
    // A manifest that found no space is written again.
    if (this.#known.at(-1)?.counter === epoch.counter) return
    this.#known = [...this.#known, epoch]
  }

  /** All that can be told, oldest first, if every one since the `oldest` counter is to be among them. Throws what reading them does. */
  since(oldest: number): readonly Epoch[] {
    if (!this.#isRead && this.#firstOfRun() > oldest) this.#readAll()
    return this.#known
  }

  /** The epoch of the entry at `index`; undefined where the log no longer tells. */
  at(index: number): Epoch | undefined {
    const first = this.#firstOfRun()
    const recent = this.#known.findLast(({ counter, startIndex }) => counter >= first && startIndex <= index)
    if (recent !== undefined) return recent
    if (!this.#isRead) this.#readAll()
    return epochAt(index, this.#known)
  }

  #readAll(): void {
    this.#known = mergeEpochs(this.#read(), this.#known)
    this.#isRead = true
  }

  /** Counter from which on none is missing: each is one more than the one before. */
  #firstOfRun(): number {
    const known = this.#known
    let first = known.length - 1
    while (first > 0 && known[first - 1]!.counter === known[first]!.counter - 1) first--
    return known[first]!.counter
  }
}
