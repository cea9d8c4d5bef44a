import type { Chunk } from '../../common/types/reading.js'
import { asChunk } from './as-chunk.js'
import type { KeyFeed } from './key-feed.js'
import type { ReadRange } from './read-range.js'

/**
 * Lets a tail with a key prefix *sleep* instead of waiting for the next change: the KeyFeed wakes it only for a commit
 * that has such a key. It then skips what the feed has passed, as if it had delivered that range as an empty chunk.
 */
export class PrefixSleep<T> {
  readonly #feed: KeyFeed
  readonly #prefix: string
  readonly #range: ReadRange<T>
  /** Set while the tail sleeps. */
  #leaveFeed: (() => void) | undefined
  #wasLastChunkEmpty = true

  constructor(feed: KeyFeed, prefix: string, range: ReadRange<T>) {
    this.#feed = feed
    this.#prefix = prefix
    this.#range = range
  }

  /** The feed reads each commit a second time, so a tail that finds entries in every commit does not start it. */
  get isUseful(): boolean {
    return this.#range.to === Infinity && (this.#wasLastChunkEmpty || this.#feed.isRunning)
  }

  /** While the tail sleeps, no entry from the start of its range up to this index has the prefix. Otherwise 0. */
  get sleptIndex(): number {
    return this.#leaveFeed === undefined ? 0 : this.#feed.lastIndex
  }

  onChunk(chunk: Chunk<T>): void {
    this.#wasLastChunkEmpty = chunk.length === 0
  }

  /** `wake` must call stop() at once, before the feed passes the entry with the prefix. */
  start(wake: () => void): void {
    this.#leaveFeed = this.#feed.watchPrefix(this.#prefix, wake)
  }

  /** Ends a sleep, if there is one. Returns whether that has moved the start of the range. */
  stop(): boolean {
    const leaveFeed = this.#leaveFeed
    if (leaveFeed === undefined) return false

    const range = this.#range
    const lastIndex = Math.min(this.sleptIndex, range.to)
    this.#leaveFeed = undefined
    leaveFeed()

    if (lastIndex < range.from) return false
    range.movePast(asChunk([], range.from, lastIndex))
    return true
  }
}
