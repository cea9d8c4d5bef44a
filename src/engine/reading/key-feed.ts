import type { LogCursor } from '../../common/backend/cursor.js'
import type { LogReader } from '../../common/backend/log.js'
import type { Entry } from '../../common/types/entries.js'
import { orUndefined } from '../../util/promises.js'
import { PrefixListeners } from './prefix-listeners.js'

export interface KeySubscriber {
  /** The entry is undecoded and shared with other readers. */
  onEntry(entry: Entry<Buffer>): void
  /** The subscription has ended. All entries up to `lastIndex` were passed on. */
  onStopped(lastIndex: number): void
}

interface Subscription {
  readonly key: string
  readonly to: number
  /** Cleared at the end, because the feed's Sets would keep a finished cursor until a major GC. See Roster. */
  subscriber: KeySubscriber | undefined
}

/**
 * Tails the log once and routes entries by key, so the cost of a commit does not grow with the number of key tails.
 * Tails with a key prefix read for themselves, and only use the feed to learn when.
 */
export class KeyFeed {
  readonly #log: LogReader<unknown>
  readonly #subscribers = new Map<string, Set<Subscription>>()
  /** The subscriptions that end at an index, which the log can reach without another entry of their key. */
  readonly #bounded = new Set<Subscription>()
  readonly #sleepers = new PrefixListeners()
  #lowestBound = Infinity
  #cursor: LogCursor<Buffer> | undefined
  #lastIndex = 0

  constructor(log: LogReader<unknown>) {
    this.#log = log
  }

  /** Subscribers have received all entries up to this index. */
  get lastIndex(): number {
    return this.#lastIndex
  }

  get isRunning(): boolean {
    return this.#cursor !== undefined
  }

  /**
   * Passes on every entry of `key` after the current `committedIndex` and up to `to`, and possibly some others. Returns a
   * function that ends the subscription, unless it has ended already.
   */
  subscribe(key: string, subscriber: KeySubscriber, to: number): () => void {
    if (this.#cursor === undefined) this.#start()
    const subscription = { key, to, subscriber }
    this.#subscribers.set(key, (this.#subscribers.get(key) ?? new Set()).add(subscription))
    if (to !== Infinity) this.#bounded.add(subscription)
    this.#lowestBound = Math.min(this.#lowestBound, to)
    return () => this.#unsubscribe(subscription)
  }

  #unsubscribe(subscription: Subscription): void {
    const ofKey = this.#subscribers.get(subscription.key)
    if (!ofKey?.delete(subscription)) return
    if (ofKey.size === 0) this.#subscribers.delete(subscription.key)
    this.#bounded.delete(subscription)
    this.#stopIfUnused()
    this.#notifyStopped(subscription)
  }

  #notifyStopped(subscription: Subscription): void {
    subscription.subscriber!.onStopped(this.#lastIndex)
    subscription.subscriber = undefined
  }

  /**
   * Calls `wake` before `lastIndex` passes an entry with the prefix that follows the current `committedIndex`, or when
   * the feed stops. Returns a function that unsubscribes, which `wake` must call.
   */
  watchPrefix(prefix: string, wake: () => void): () => void {
    if (this.#cursor === undefined) this.#start()
    const remove = this.#sleepers.add(prefix, wake)
    return () => {
      remove()
      this.#stopIfUnused()
    }
  }

  #stopIfUnused(): void {
    if (this.#subscribers.size === 0 && this.#sleepers.isEmpty) this.#stop()
  }

  #start(): void {
    // A tail truncation makes every subscriber unsubscribe, which closes this cursor.
    this.#cursor = this.#log.cursor({ from: 'end', live: true, raw: true, readOnly: true }) as LogCursor<Buffer>
    this.#lastIndex = this.#cursor.nextIndex - 1
    void this.#run(this.#cursor)
  }

  async #run(cursor: LogCursor<Buffer>): Promise<void> {
    while (cursor === this.#cursor) {
      // After an error, subscribers fall back to the index, which reports it if it affects their key.
      const chunk = await orUndefined(cursor.next())
      if (cursor !== this.#cursor) return
      if (chunk === undefined) return this.#stop()

      for (const { key } of chunk) if (key !== undefined) this.#sleepers.notify(key)
      if (cursor !== this.#cursor) return

      for (const entry of chunk) {
        this.#lastIndex = entry.index - 1
        const subscribers = entry.key === undefined ? undefined : this.#subscribers.get(entry.key)
        if (subscribers !== undefined) for (const { subscriber } of subscribers) subscriber!.onEntry(entry)
      }
      this.#lastIndex = chunk.lastIndex
      if (this.#lastIndex >= this.#lowestBound) this.#endBounded()
    }
  }

  #endBounded(): void {
    this.#lowestBound = Infinity
    for (const subscription of this.#bounded) {
      if (subscription.to <= this.#lastIndex) this.#unsubscribe(subscription)
      else this.#lowestBound = Math.min(this.#lowestBound, subscription.to)
    }
  }

  #stop(): void {
    this.#cursor?.close()
    this.#cursor = undefined
    const stopped = [...this.#subscribers.values()]
    this.#subscribers.clear()
    this.#bounded.clear()
    for (const ofKey of stopped) for (const subscription of ofKey) this.#notifyStopped(subscription)
    this.#sleepers.notifyAll()
  }
}
