import { writerViolation } from './errors.js'

/** The indexes of a log. Invariant: `firstIndex - 1 <= durableIndex <= committedIndex <= lastIndex`. */
export class Watermarks {
  readonly #name: string
  readonly #storedFirstIndex: () => number
  #last: number
  #committed: number
  #durable: number
  #endAtFailure = 0
  /** The newest entry of submit(), or 0. */
  #lastSubmitted = 0
  /** The first indexes that queued head truncations will set. */
  #headTruncations: { index: number }[] = []

  constructor(name: string, lastIndex: number, storedFirstIndex: () => number) {
    this.#name = name
    this.#storedFirstIndex = storedFirstIndex
    this.#last = this.#committed = this.#durable = lastIndex
  }

  get firstIndex(): number {
    return this.#storedFirstIndex()
  }

  get lastIndex(): number {
    return this.#last
  }

  get committedIndex(): number {
    return this.#committed
  }

  get durableIndex(): number {
    return this.#durable
  }

  /** See `LogReader`. */
  get endAtFailure(): number {
    return this.#endAtFailure
  }

  /** The first index once all queued head truncations have completed. Appends assign versions on that basis. */
  get plannedFirstIndex(): number {
    let { firstIndex } = this
    for (const { index } of this.#headTruncations) firstIndex = Math.max(firstIndex, index)
    return firstIndex
  }

  /** Whether an entry of submit(), which has no promise that could report its loss, is not committed. */
  get hasUncommittedSubmit(): boolean {
    return this.#lastSubmitted > this.#committed
  }

  submitted(index: number): void {
    this.#lastSubmitted = index
  }

  accepted(index: number, lastIndex = index): void {
    if (index !== this.#last + 1) this.#violation(`entry ${index} was accepted after entry ${this.#last}`, index)
    this.#last = lastIndex
  }

  committed(firstIndex: number, lastIndex: number): void {
    if (firstIndex !== this.#committed + 1 || lastIndex < firstIndex)
      this.#violation(`entries ${firstIndex} to ${lastIndex} were committed after entry ${this.#committed}`, firstIndex)
    if (lastIndex > this.#last)
      this.#violation(`entry ${lastIndex} was committed, but the last accepted entry is ${this.#last}`, lastIndex)
    this.#committed = lastIndex
  }

  synced(index: number): void {
    if (index > this.#committed)
      this.#violation(`entry ${index} was synced, but the last committed entry is ${this.#committed}`, index)
    if (index > this.#durable) this.#durable = index
  }

  /** Counts `index` in `plannedFirstIndex` until `truncate` settles. */
  async whileTruncatingHead(index: number, truncate: () => Promise<void>): Promise<void> {
    const truncation = { index }
    this.#headTruncations.push(truncation)
    try {
      await truncate()
    } finally {
      this.#headTruncations = this.#headTruncations.filter(other => other !== truncation)
    }
  }

  /** Records a durable tail truncation. Head truncations beyond the new end will be rejected, so they stop counting. */
  tailTruncated(lastIndex: number): void {
    this.#last = this.#committed = this.#durable = lastIndex
    this.#lastSubmitted = 0
    this.#headTruncations = this.#headTruncations.filter(({ index }) => index <= lastIndex + 1)
  }

  /** Forgets all uncommitted entries. */
  discardPending(): void {
    this.#last = this.#committed
  }

  /** Falls back to the durable entries after a failure. */
  failed(): void {
    this.#endAtFailure = Math.max(this.#endAtFailure, this.#committed)
    this.#committed = this.#last = this.#durable
  }

  #violation(problem: string, index: number): never {
    throw writerViolation(this.#name, problem, { index, lastIndex: this.#last })
  }
}
