import type { WalError } from './errors.js'

type Listener = (error: WalError | undefined) => void

/** Who wants to know when a log leaves service, and with what error. Whoever comes later is told in a microtask. */
export class EndListeners {
  readonly #listeners = new Set<Listener>()
  /** Why the log has failed; undefined where it was closed. */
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

  /** The log has left service. Of a second call nobody hears. */
  tell(): void {
    this.#isOver = true
    const listeners = [...this.#listeners]
    this.#listeners.clear()
    for (const listener of listeners) listener(this.#failure())
  }
}
