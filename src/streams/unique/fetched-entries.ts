import type { LogBackend } from '../../common/backend/log.js'
import type { Entry } from '../../common/types/entries.js'

const MAX_FETCHED_ENTRIES = 512
const MAX_FETCHED_BYTES = 1 << 20

type FetchedLog = Pick<LogBackend<unknown, never>, 'committed' | 'committedIndex' | 'firstIndex' | 'getStored'>

/** Lets a stream look at entries of a log without blocking reads: after get() has missed, await load() and ask again. */
export class FetchedEntries {
  readonly #log: FetchedLog
  readonly #entries = new Map<number, Entry<Buffer>>()
  #wanted: number | undefined
  /** Grows while the records repeat the entries in their order. */
  #length = 1
  #nextIndex = 0
  #isOutdated = false

  constructor(log: FetchedLog) {
    this.#log = log
  }

  get(index: number): Entry<Buffer> | undefined {
    const entry = this.#entries.get(index)
    if (entry === undefined) this.#wanted = index
    return entry
  }

  /** Like get(), but a miss loads nothing. */
  peek(index: number): Entry<Buffer> | undefined {
    return this.#entries.get(index)
  }

  /** Lets the next load replace the entries. Until then they add up, because one record can need several. */
  release(): void {
    this.#isOutdated = true
  }

  /** Returns undefined if no entry is missing. */
  load(): Promise<void> | undefined {
    const index = this.#wanted
    this.#wanted = undefined
    return index === undefined ? undefined : this.#fetch(index)
  }

  async #fetch(index: number): Promise<void> {
    const log = this.#log
    if (this.#isOutdated) this.#entries.clear()
    this.#isOutdated = false
    const isReadingOn = index >= this.#nextIndex && index < this.#nextIndex + MAX_FETCHED_ENTRIES
    this.#length = isReadingOn ? Math.min(8 * this.#length, MAX_FETCHED_ENTRIES) : 1

    await log.committed(index)
    const length = Math.min(this.#length, log.committedIndex - index + 1)
    const indexes = Array.from({ length }, (_, i) => index + i)
    try {
      const entries = await log.getStored(indexes, MAX_FETCHED_BYTES)
      for (const entry of entries) this.#entries.set(entry.index, entry)
      this.#nextIndex = index + entries.length
    } catch (error) {
      // If retention has just deleted the entry, the next lookup no longer finds its id.
      if (index >= log.firstIndex) throw error
    }
  }
}
