import { Roster } from '../../util/roster.js'

type Listener = () => void

/** Listeners by key prefix. Finding those of a key takes one lookup for each distinct length of a prefix. */
export class PrefixListeners {
  readonly #byLength = new Map<number, Map<string, Roster<Listener>>>()

  get isEmpty(): boolean {
    return this.#byLength.size === 0
  }

  /** Returns a function that removes the listener. Call it only once. */
  add(prefix: string, listener: Listener): () => void {
    const byPrefix = this.#byLength.get(prefix.length) ?? new Map<string, Roster<Listener>>()
    const listeners = byPrefix.get(prefix) ?? new Roster()
    this.#byLength.set(prefix.length, byPrefix.set(prefix, listeners))

    const remove = listeners.add(listener)
    return () => {
      remove()
      if (listeners.size === 0) byPrefix.delete(prefix)
      if (byPrefix.size === 0) this.#byLength.delete(prefix.length)
    }
  }

  /** Calls the listeners whose prefix starts `key`. They may delete themselves. */
  notify(key: string): void {
    for (const [length, byPrefix] of this.#byLength) {
      const listeners = byPrefix.get(key.slice(0, length))
      if (listeners !== undefined) for (const listener of listeners.list()) listener()
    }
  }

  notifyAll(): void {
    for (const byPrefix of this.#byLength.values())
      for (const listeners of byPrefix.values()) for (const listener of listeners.list()) listener()
  }
}
