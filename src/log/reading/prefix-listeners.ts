type Listener = () => void

/** Listeners by key prefix. Finding those of a key takes one lookup for each distinct length of a prefix. */
export class PrefixListeners {
  readonly #byLength = new Map<number, Map<string, Set<Listener>>>()

  get isEmpty(): boolean {
    return this.#byLength.size === 0
  }

  add(prefix: string, listener: Listener): void {
    const byPrefix = this.#byLength.get(prefix.length) ?? new Map<string, Set<Listener>>()
    byPrefix.set(prefix, (byPrefix.get(prefix) ?? new Set()).add(listener))
    this.#byLength.set(prefix.length, byPrefix)
  }

  delete(prefix: string, listener: Listener): void {
    const byPrefix = this.#byLength.get(prefix.length)
    const listeners = byPrefix?.get(prefix)
    if (listeners?.delete(listener) && listeners.size === 0) byPrefix!.delete(prefix)
    if (byPrefix?.size === 0) this.#byLength.delete(prefix.length)
  }

  /** Calls the listeners whose prefix starts `key`. They may delete themselves. */
  notify(key: string): void {
    for (const [length, byPrefix] of this.#byLength) {
      const listeners = byPrefix.get(key.slice(0, length))
      if (listeners !== undefined) for (const listener of listeners) listener()
    }
  }

  notifyAll(): void {
    for (const byPrefix of this.#byLength.values())
      for (const listeners of byPrefix.values()) for (const listener of listeners) listener()
  }
}
