import type { LogCursor, LogReader } from '../../core/backend.js'
import type { Entry } from '../../core/types.js'

export interface KeySubscriber {
  /** The entry is undecoded and shared with other readers. */
  onEntry(entry: Entry<Buffer>): void
  /** The subscription has ended. All entries up to `lastIndex` were passed on. */
  onStopped(lastIndex: number): void
}

/** Tails the log once and routes entries by key, so the cost of a commit does not grow with the number of key tails. */
export class KeyFeed {
  readonly #log: LogReader<unknown>
  readonly #subscribers = new Map<string, Set<KeySubscriber>>()
  #cursor: LogCursor<Buffer> | undefined
  #lastIndex = 0

  constructor(log: LogReader<unknown>) {
    this.#log = log
  }

  /** Passes on every entry of `key` after the current `committedIndex`, and possibly some earlier ones. */
  subscribe(key: string, subscriber: KeySubscriber): void {
    if (this.#cursor === undefined) this.#start()
    this.#subscribers.set(key, (this.#subscribers.get(key) ?? new Set()).add(subscriber))
  }

  /** Returns the index up to which the subscriber has received all entries. */
  unsubscribe(key: string, subscriber: KeySubscriber): number {
    const subscribers = this.#subscribers.get(key)
    if (subscribers?.delete(subscriber) && subscribers.size === 0) this.#subscribers.delete(key)
    if (this.#subscribers.size === 0) this.#stop()
    return this.#lastIndex
  }

  #start(): void {
    const onTruncated = (keptIndex: number) => {
      this.#lastIndex = Math.min(this.#lastIndex, keptIndex)
      this.#stop()
      return 0
    }
    this.#cursor = this.#log.cursor({
      from: 'end',
      live: true,
      raw: true,
      mayShare: () => true,
      onTruncated,
    }) as LogCursor<Buffer>
    this.#lastIndex = this.#cursor.nextIndex - 1
    void this.#run(this.#cursor)
  }

  async #run(cursor: LogCursor<Buffer>): Promise<void> {
    while (cursor === this.#cursor) {
      // After an error, subscribers fall back to the index, which reports it if it affects their key.
      const chunk = await cursor.next().catch(() => undefined)
      if (cursor !== this.#cursor) return
      if (chunk === undefined) return this.#stop()
      for (const entry of chunk) {
        this.#lastIndex = entry.index - 1
        const subscribers = entry.key === undefined ? undefined : this.#subscribers.get(entry.key)
        if (subscribers !== undefined) for (const subscriber of subscribers) subscriber.onEntry(entry)
      }
      this.#lastIndex = chunk.lastIndex
    }
  }

  #stop(): void {
    this.#cursor?.close()
    this.#cursor = undefined
    const stopped = [...this.#subscribers.values()]
    this.#subscribers.clear()
    for (const subscribers of stopped) for (const subscriber of subscribers) subscriber.onStopped(this.#lastIndex)
  }
}
