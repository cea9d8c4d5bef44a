import type { WalError } from './errors.js'

type Listener = (error: WalError | undefined) => void

/** Notifies listeners once when a log closes or fails. A listener added afterward is called in a microtask. */
export class EndListeners {
  readonly #listeners = new Set<Listener>()
  /** Returns undefined after a normal close. */
  readonly #failure: () => WalError | undefined
  #isOver = false

  constructor(failure: () => WalError | undefined) {
    this.#failure = failure
  }

  get size(): number {
    return this.#listeners.size
  }

  /** Returns a function that unsubscribes. */
  add(listener: Listener): () => void {
    if (this.#isOver) queueMicrotask(() => listener(this.#failure()))
    else this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Idempotent. */
  notify(): void {
    this.#isOver = true
    const listeners = [...this.#listeners]
    this.#listeners.clear()
    for (const listener of listeners) listener(this.#failure())
  }
}
