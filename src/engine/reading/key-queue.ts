import type { LogCursor } from '../../common/backend/cursor.js'
import type { LogReader } from '../../common/backend/log.js'
import { copyEntry } from '../../common/entry.js'
import { isErased } from '../../common/erased.js'
import type { Entry } from '../../common/types/entries.js'
import { ownCopy } from './own-data.js'

export interface KeyEntrySource {
  readonly log: Pick<LogReader<unknown>, 'cursor'>
  /** Reads undecoded entries, each with its own data. May stop after about `maxBytes`, but reads at least one. */
  read(indexes: readonly number[], maxBytes: number): Promise<Entry<Buffer>[]>
}

/** Entry sizes are unknown until the first read, so it is small. */
const FIRST_READ_ENTRIES = 32
const MAX_BUFFERED_ENTRIES = 4096
/** From this many consecutive entries, a scan is cheaper than reading each by its offset. */
const MIN_RANGE_ENTRIES = 64
const MAX_BUFFERED_BYTES = 1 << 20

/**
 * The next entries of one key, in delivery order: some that are in memory, followed by the indexes of some that are not
 * read yet. Both parts are bounded. A cursor discards its work by replacing the queue, which also orphans a running read.
 */
export class KeyQueue {
  readonly #entries: Entry<Buffer>[] = []
  #unread: number[] = []
  #lookupLimit = 2 * FIRST_READ_ENTRIES
  #isLookedUp = false
  #isExhausted = false
  readonly #source: KeyEntrySource
  /** The stored size of each of `entries`. Delivery replaces an entry's data with the decoded value. */
  readonly #sizes: number[] = []
  #bytes = 0
  #readLimit: number

  constructor(source: KeyEntrySource, chunkMaxEntries = Infinity) {
    this.#source = source
    this.#readLimit = Math.min(FIRST_READ_ENTRIES, chunkMaxEntries)
  }

  /** The entries that are in memory. */
  get entries(): readonly Entry<Buffer>[] {
    return this.#entries
  }

  /** The indexes of the entries that follow them. */
  get unread(): readonly number[] {
    return this.#unread
  }

  /** How many indexes to request from the key index. It starts small, so that reading just a few entries is cheap. */
  get lookupLimit(): number {
    return this.#lookupLimit
  }

  /** Whether the key index was consulted for this queue. */
  get isLookedUp(): boolean {
    return this.#isLookedUp
  }

  /** Whether a reverse cursor has no older entries left to look up. */
  get isExhausted(): boolean {
    return this.#isExhausted
  }

  /** The index of the first entry in the queue, or undefined if it is empty. */
  get nextIndex(): number | undefined {
    return this.#entries[0]?.index ?? this.#unread[0]
  }

  /** Gives an empty queue the result of a lookup. */
  fill(indexes: number[]): void {
    this.#unread = indexes
    this.#isLookedUp = true
    this.#lookupLimit = Math.min(8 * this.#lookupLimit, 4 * MAX_BUFFERED_ENTRIES)
  }

  exhaust(): void {
    this.fill([])
    this.#isExhausted = true
  }

  /** Adds a copy of a new entry, or only its index if memory is short. Returns false if even that has no room. */
  offer(entry: Entry<Buffer>): boolean {
    if (this.#unread.length >= MAX_BUFFERED_ENTRIES) return false
    const isFull = this.#entries.length >= MAX_BUFFERED_ENTRIES || this.#bytes >= MAX_BUFFERED_BYTES
    if (isFull || this.#unread.length > 0) this.#unread.push(entry.index)
    else this.#push(Object.assign(copyEntry(entry), { data: ownCopy(entry.data) }))
    return true
  }

  skipUnread(): void {
    this.#unread.shift()
  }

  /** Removes the first entries, once they are delivered. */
  remove(count: number): void {
    this.#entries.splice(0, count)
    for (const size of this.#sizes.splice(0, count)) this.#bytes -= size
  }

  /** Reads some of the unread entries. Resolves with false if the first one is erased. It then stays unread. */
  async read(): Promise<boolean> {
    const indexes = this.#unread.slice(0, this.#readLimit)
    let entries: Entry<Buffer>[]
    try {
      const range = indexes.length < MIN_RANGE_ENTRIES ? undefined : await this.#readRange(indexes)
      entries = range ?? (await this.#source.read(indexes, MAX_BUFFERED_BYTES))
    } catch (error) {
      if (indexes.length === 1) throw error
      // The entries before an unreadable one are still delivered. Each read that meets it can scan its whole segment, so
      // the next one stops just before it.
      this.#readLimit = Math.max(1, indexes.indexOf(Object(error).index))
      return true
    }

    const stubAt = entries.findIndex(isErased)
    if (stubAt === 0) return false
    if (stubAt > 0) entries.length = stubAt
    this.#unread.splice(0, entries.length)
    for (const entry of entries) this.#push(entry)

    // The next read asks for as many entries as would fill the buffer, if they are of the same size as these.
    const fitting = Math.ceil((entries.length * MAX_BUFFERED_BYTES) / (this.#bytes + 1))
    this.#readLimit = Math.min(fitting, 8 * this.#readLimit, MAX_BUFFERED_ENTRIES)
    return true
  }

  /** Scans the consecutive entries at the start of `indexes`. Returns undefined if they are too few or too large. */
  async #readRange(indexes: readonly number[]): Promise<Entry<Buffer>[] | undefined> {
    const first = indexes[0]!
    const isReverse = indexes[1]! < first
    let count = 1
    while (count < indexes.length && Math.abs(indexes[count]! - first) === count) count++
    if (count < MIN_RANGE_ENTRIES) return undefined

    const from = isReverse ? first - count + 1 : first
    const options = { from, to: from + count - 1, live: false, raw: true, withErased: true }
    const cursor = this.#source.log.cursor(options) as LogCursor<Buffer>
    const entries: Entry<Buffer>[] = []
    try {
      for (let bytes = 0; entries.length < count && bytes < 2 * MAX_BUFFERED_BYTES; ) {
        const chunk = await cursor.next()
        if (chunk === undefined) return undefined
        for (const entry of chunk) {
          entries.push(entry)
          bytes += entry.data.length
        }
      }
    } finally {
      cursor.close()
    }

    // A reverse read needs the end of the range first, so a scan that stopped early is of no use to it.
    if (!isReverse) return entries
    return entries.length === count ? entries.reverse() : undefined
  }

  #push(entry: Entry<Buffer>): void {
    this.#entries.push(entry)
    this.#sizes.push(entry.data.length)
    this.#bytes += entry.data.length
  }
}
