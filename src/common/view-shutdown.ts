import { settled } from '../util/promises.js'

/** What close() must wait for on behalf of views: first their last saves, and then the writes that are still running. */
export class ViewShutdown {
  readonly #listeners = new Set<() => Promise<void>>()
  #writes: Promise<unknown> = Promise.resolve()

  /** close() awaits `listener` after its last commit. The listener must not reject. Returns a function that removes it. */
  onEnd(listener: () => Promise<void>): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /**
   * Keeps close() from releasing the log until `write` has settled. Call it before the log begins to close, or until a
   * listener of onEnd() has resolved.
   */
  endAfter(write: Promise<unknown>): void {
    this.#writes = settled(this.#writes.then(() => write))
  }

  /** Calls and removes the listeners. Returns their promises. */
  stopViews(): Promise<void>[] {
    const listeners = [...this.#listeners]
    this.#listeners.clear()
    return listeners.map(listener => listener())
  }

  /** Resolves once the writes that were passed to endAfter() so far have ended. */
  get settled(): Promise<unknown> {
    return this.#writes
  }
}
