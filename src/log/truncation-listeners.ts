import type { TruncatedRange, TruncationListener } from '../core/backend.js'

/** Implements `LogReader.onTailTruncation()`. */
export class TruncationListeners {
  readonly #listeners = new Set<TruncationListener>()

  add(listener: TruncationListener): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Listeners that are added during the call are not notified. */
  notify(keptIndex: number, range: TruncatedRange): void {
    for (const listener of [...this.#listeners]) listener(keptIndex, range)
  }
}
