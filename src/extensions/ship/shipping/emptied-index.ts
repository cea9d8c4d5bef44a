import type { WalEvents } from '../../../common/types/events.js'

/** Remembers the last entry that a log had before it last became empty. Indexes that reset() skips never had entries. */
export class EmptiedIndex {
  #index = 0
  /** This and `#lastEntry` follow the log's events, which lag its files. */
  #firstIndex: number
  #lastEntry: number

  constructor(log: { readonly firstIndex: number; readonly committedIndex: number }) {
    this.#firstIndex = log.firstIndex
    this.#lastEntry = log.committedIndex
  }

  onCommit({ lastIndex }: WalEvents['commit'][0]): void {
    this.#lastEntry = lastIndex
  }

  onTruncate({ firstIndex, lastIndex }: WalEvents['truncate'][0]): void {
    this.#firstIndex = firstIndex
    this.#lastEntry = Math.min(this.#lastEntry, lastIndex)
    // A follower's `lastIndex` can already include entries appended after a reset().
    if (this.#lastEntry < firstIndex) this.#index = this.#lastEntry
  }

  /** For files that continue at `next`. An upload can find a reset() in them before its 'truncate' event is emitted. */
  before(next: number): number {
    return next > this.#firstIndex ? this.#lastEntry : this.#index
  }
}
