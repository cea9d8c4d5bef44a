import type { Wal } from '../../../../src/index.js'
import type { Run } from '../run.js'

/** The application's own record of its log, from which the expected views are computed. */
export class Written {
  readonly #run: Run
  readonly #entries: { key: string; batch: number }[] = []
  #batches = 0
  /** The last entry that the next open must find. */
  #promisedIndex = 0

  constructor(run: Run) {
    this.#run = run
  }

  async append(wal: Wal<number>, key: string, size: number): Promise<void> {
    const batch = ++this.#batches
    // Before the result, because an entry can survive the failure of its fsync.
    const lastIndex = this.#entries.push(...Array(size).fill({ key, batch }))
    await wal.appendEntries(Array(size).fill({ key, data: batch }))
    this.#promisedIndex = Math.max(this.#promisedIndex, lastIndex)
  }

  truncateAfter(index: number): void {
    this.#entries.splice(index)
    this.#promisedIndex = index
  }

  /** With `sync: 'never'`, a power loss or a failed fsync can cost acknowledged entries. */
  mayLoseAfter(durableIndex: number): void {
    this.#promisedIndex = durableIndex
  }

  /** The log decides only about the entries that it has not promised. */
  opened({ lastIndex }: Wal<number>): void {
    if (lastIndex < this.#promisedIndex)
      this.#run.alarm('safety:acknowledged-entry-lost', `the log ends at ${lastIndex}`)
    this.truncateAfter(lastIndex)
  }

  rows(keyPrefix = ''): { index: number; batch: number }[] {
    return this.#entries.flatMap(({ key, batch }, at) => (key.startsWith(keyPrefix) ? [{ index: at + 1, batch }] : []))
  }
}
