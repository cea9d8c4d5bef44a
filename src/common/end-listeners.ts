import { Roster } from '../util/roster.js'
import type { WalError } from './errors.js'

type Listener = (error: WalError | undefined) => void

/** Notifies listeners once when a log closes or fails. A listener added afterward is called in a microtask. */
export class EndListeners {
  readonly #listeners = new Roster<Listener>()
  /** Returns undefined after a normal close. */
  readonly #failure: () => WalError | undefined
  #isOver = false

  constructor(failure: () => WalError | undefined) {
    this.#failure = failure
  }

  /** Returns a function that unsubscribes. */
  add(listener: Listener): () => void {
    if (!this.#isOver) return this.#listeners.add(listener)
    queueMicrotask(() => listener(this.#failure()))
    return () => undefined
  }

  /** Idempotent. */
  notify(): void {
    this.#isOver = true
    const listeners = this.#listeners.list()
    this.#listeners.clear()
    for (const listener of listeners) listener(this.#failure())
  }
}
