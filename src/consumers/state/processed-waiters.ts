import { bisect } from '../../util/arrays.js'

/** Those who wait until a consumer has processed an entry. */
export class ProcessedWaiters {
  /** By ascending index. */
  readonly #waiters: { readonly index: number; readonly listener: () => void }[] = []

  /** Returns a function that unsubscribes, which must be called once. */
  add(index: number, listener: () => void): () => void {
    const waiter = { index, listener }
    this.#waiters.splice(this.#count(index), 0, waiter)
    return () => this.#waiters.splice(this.#waiters.indexOf(waiter), 1)
  }

  has(upTo: number): boolean {
    return this.#count(upTo) > 0
  }

  notify(upTo = Infinity): void {
    for (const { listener } of this.#waiters.slice(0, this.#count(upTo))) listener()
  }

  #count(upTo: number): number {
    return bisect(0, this.#waiters.length, at => this.#waiters[at]!.index > upTo)
  }
}
