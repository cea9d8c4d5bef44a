import { breach } from './invariant.js'

/** A cut of the log that was asked for and is not done yet. */
export type Truncation =
  /** `index` becomes the first one. */
  | { side: 'before'; index: number }
  /** `index` becomes the last one. */
  | { side: 'after'; index: number }
  /** Nothing is left; `index` is the next one. */
  | { side: 'reset'; index: number }

/**
 * Where the log ends, for everybody: `durable <= committed <= last`. Nobody else holds any of the three, so that one place says what
 * moves them. A cut counts from the moment it is asked for, long before the disk knows: as long as it waits, nothing above it counts
 * as committed, and what is asked for behind it is judged by the log as it will be then.
 */
export class Watermarks {
  readonly #directory: string
  /** The first index on disk. */
  readonly #firstStored: () => number
  #last: number
  #committed: number
  #durable: number
  /** In the order in which they will be done. */
  #cuts: readonly Truncation[] = []

  constructor(directory: string, end: number, firstStored: () => number) {
    this.#directory = directory
    this.#firstStored = firstStored
    this.#last = this.#committed = this.#durable = end
  }

  get lastIndex(): number {
    return this.#last
  }

  get committedIndex(): number {
    return this.#cuts.length === 0 ? this.#committed : Math.min(this.#committed, this.ceiling)
  }

  get durableIndex(): number {
    return this.#cuts.length === 0 ? this.#durable : Math.min(this.#durable, this.ceiling)
  }

  /** As `durableIndex`, also while a cut that waits has lowered that one already. */
  get syncedIndex(): number {
    return this.#durable
  }

  /** As `committedIndex`, likewise: what the files hold. */
  get writtenIndex(): number {
    return this.#committed
  }

  get firstIndex(): number {
    if (this.#cuts.length === 0) return this.#firstStored()
    return this.#cuts.findLast(({ side }) => side === 'reset')?.index ?? this.#firstStored()
  }

  /** The first index once every cut that waits is done. */
  get firstPlanned(): number {
    let first = this.#firstStored()
    for (const { side, index } of this.#cuts) {
      if (side === 'reset') first = index
      else if (side === 'before') first = Math.max(first, index)
    }
    return first
  }

  /** No cut that waits leaves anything above this index. */
  get ceiling(): number {
    let lowest = Number.POSITIVE_INFINITY
    for (const { side, index } of this.#cuts) {
      if (side !== 'before') lowest = Math.min(lowest, side === 'reset' ? index - 1 : index)
    }
    return lowest
  }

  /** An entry was accepted, or all up to `lastIndex`. */
  accepted(index: number, lastIndex = index): void {
    if (index !== this.#last + 1) this.#breach(`entry ${index} was accepted behind entry ${this.#last}`, index)
    this.#last = lastIndex
  }

  /** Entry `index` was accepted last, and is not after all. */
  takenBack(index: number): void {
    if (index !== this.#last || index <= this.#committed)
      this.#breach(`entry ${index} was taken back, but the last one accepted is ${this.#last}`, index)
    this.#last = index - 1
  }

  /** A commit reached what the policy asks of it. Returns the last index of it that no cut which waits takes back. */
  committed(firstIndex: number, lastIndex: number): number {
    if (firstIndex !== this.#committed + 1 || lastIndex < firstIndex)
      this.#breach(`entries ${firstIndex} to ${lastIndex} were committed behind entry ${this.#committed}`, firstIndex)
    if (lastIndex > this.#last && this.#cuts.length === 0)
      this.#breach(`entry ${lastIndex} was committed, but the last one accepted is ${this.#last}`, lastIndex)
    this.#committed = lastIndex
    if (this.#cuts.length === 0) return lastIndex
    return this.#cuts.some(({ side }) => side === 'reset') ? 0 : Math.min(lastIndex, this.ceiling)
  }

  /** Everything up to `index` is on stable storage. */
  synced(index: number): void {
    if (index > this.#committed)
      this.#breach(`entry ${index} was synced, but the last one committed is ${this.#committed}`, index)
    if (index > this.#durable) this.#durable = index
  }

  /** Notes a cut that is done behind everything asked for so far; from now on the log ends with it. */
  plan(cut: Truncation): void {
    this.#cuts = [...this.#cuts, cut]
    if (cut.side !== 'before') this.#last = cut.side === 'reset' ? cut.index - 1 : cut.index
  }

  /** Notes a cut from the front that begins at once, ahead of everything asked for. */
  begin(cut: Truncation & { side: 'before' }): void {
    this.#cuts = [cut, ...this.#cuts]
  }

  /** The cut is done on disk, or will never be. */
  settle(cut: Truncation): void {
    this.#cuts = this.#cuts.filter(other => other !== cut)
  }

  /** The log's files end at the cut now. */
  cutDone(cut: Truncation): void {
    this.settle(cut)
    this.#committed = this.#durable = cut.side === 'reset' ? cut.index - 1 : cut.index
  }

  /** Nothing that waits will be done: the log ends with what is committed. */
  giveUp(): void {
    this.#cuts = []
    this.#last = this.#committed
  }

  /** What is not durable is in doubt, for good. A cut of the end that waits leaves nothing above it all the same. */
  failed(): void {
    const ends = this.#cuts.filter(({ side }) => side === 'after').map(({ index }) => index)
    this.#durable = Math.max(this.#firstStored() - 1, Math.min(this.#durable, ...ends))
    this.#committed = this.#last = this.#durable
    this.#cuts = []
  }

  #breach(found: string, index: number): never {
    throw breach(this.#directory, found, { index, lastIndex: this.#last })
  }
}
