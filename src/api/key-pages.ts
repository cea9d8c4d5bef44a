import type { ReadableLog } from '../common/backend/log.js'
import { isDeletion } from '../common/deletions.js'
import type { IndexBounds } from '../common/keys.js'
import type { EntryMetadata } from '../common/types/entries.js'
import { bisect } from '../util/arrays.js'
import { systemClock } from '../util/clock.js'
import { closingOnError } from '../util/promises.js'

/** How many times more keys a scan lists than the previous one of the same caller. */
const GROWTH = 16
/** These two bound the memory: the keys of one read-ahead, and the callers that can page at the same time. */
const MAX_KEYS = 1 << 18
const MAX_READ_AHEADS = 4
/** A read-ahead that no page has used for this long is freed. */
const IDLE_MS = 10_000
/** With more new entries or payload bytes than this, scanning the index again is faster than reading them. */
const MAX_NEW = { entries: 32_768, bytes: 4 << 20 }
/** Each page sorts the keys that were added or deleted since the scan. With more than this, it scans again. */
const MAX_CHANGES = 4096

export interface KeyQuery {
  readonly keyPrefix: string
  readonly after: string | undefined
  readonly limit: number
}

type PageQuery = KeyQuery & { readonly after: string }
type KeyedLog = Pick<ReadableLog<unknown>, 'cursor' | 'keyIndex' | 'onEnd' | 'onTailTruncation'>

interface KeySource {
  committedRange(): IndexBounds
  /** Answers a query from the key index. */
  scan(query: KeyQuery, range: IndexBounds): Promise<string[]>
}

/**
 * Answers the queries of keys(). The key index is hashed, so a scan reads all of it however few keys are wanted. A page
 * that continues another therefore lists more keys than it needs, and keeps them for the next pages.
 */
export class KeyPages {
  readonly #log: KeyedLog
  readonly #source: KeySource
  /** Those that no page is using, each with the function that cancels its timer. The least recently used is first. */
  readonly #idle = new Map<ReadAhead, () => void>()

  constructor(log: KeyedLog, source: KeySource) {
    this.#log = log
    this.#source = source
    log.onEnd(() => {
      for (const ahead of this.#idle.keys()) this.#take(ahead).close()
    })
  }

  /** The result is that of a scan, whether or not it comes from a read-ahead. */
  async list(query: KeyQuery): Promise<string[]> {
    const range = this.#source.committedRange()
    const { after, limit } = query
    if (after === undefined || limit === 0 || limit >= MAX_KEYS) return this.#source.scan(query, range)

    const page = { ...query, after }
    const found = [...this.#idle.keys()].find(ahead => ahead.isContinuedBy(page))
    let ahead = found && this.#take(found)
    const isCurrent = ahead !== undefined && (await ahead.update(range))
    let keys = isCurrent ? ahead!.page(page) : undefined
    if (keys === undefined) {
      ahead?.close()
      const size = Math.min(MAX_KEYS, GROWTH * Math.max(limit, isCurrent ? ahead!.size : 0))
      ahead = await ReadAhead.scan(this.#log, { ...page, limit: size }, this.#source)
      keys = ahead.page(page)!
    }

    if (keys.length < limit) ahead!.close()
    else this.#keep(ahead!)
    return keys
  }

  #keep(ahead: ReadAhead): void {
    const cancelTimer = systemClock.setTimer(() => this.#take(ahead).close(), IDLE_MS)
    this.#idle.set(ahead, cancelTimer)
    const [oldest] = this.#idle.keys()
    if (this.#idle.size > MAX_READ_AHEADS) this.#take(oldest!).close()
  }

  #take(ahead: ReadAhead): ReadAhead {
    this.#idle.get(ahead)!()
    this.#idle.delete(ahead)
    return ahead
  }
}

/** All keys of a log that have a prefix and lie between two bounds, in order. */
class ReadAhead {
  readonly close: () => void
  readonly #log: KeyedLog
  readonly #query: PageQuery
  #range: IndexBounds
  /** The result of the scan. It is never modified, because each insertion would move thousands of keys. */
  #keys: readonly string[] = []
  /** The keys that differ from the scan: true if a key was added, and false if it was deleted. */
  readonly #changes = new Map<string, boolean>()
  /** The upper bound, inclusive. Undefined if the scan has listed all remaining keys. */
  #lastKey: string | undefined
  #wasTruncated = false

  private constructor(log: KeyedLog, query: PageQuery, range: IndexBounds) {
    this.#log = log
    this.#query = query
    this.#range = range
    this.close = log.onTailTruncation(() => void (this.#wasTruncated = true))
  }

  static async scan(log: KeyedLog, query: PageQuery, source: KeySource): Promise<ReadAhead> {
    // No truncation may come between taking the range and subscribing.
    const range = source.committedRange()
    const ahead = new ReadAhead(log, query, range)
    ahead.#keys = await closingOnError(ahead, source.scan(query, range))
    ahead.#lastKey = ahead.#keys[query.limit - 1]
    return ahead
  }

  /** The number of keys that its scan has asked for. */
  get size(): number {
    return this.#query.limit
  }

  isContinuedBy({ keyPrefix, after }: PageQuery): boolean {
    return keyPrefix === this.#query.keyPrefix && after >= this.#query.after && this.#reaches(after)
  }

  /** Returns undefined if the page goes beyond the upper bound. */
  page({ after, limit }: PageQuery): string[] | undefined {
    const start = this.#countUpTo(after)
    const keys = this.#keys.slice(start, start + limit + this.#changes.size).filter(key => !this.#changes.has(key))
    for (const [key, isAdded] of this.#changes) if (isAdded && key > after) keys.push(key)
    return keys.length >= limit || this.#lastKey === undefined ? keys.sort().slice(0, limit) : undefined
  }

  /** Applies the entries that were appended since. Resolves to false if only a new scan can tell the keys of `range`. */
  async update(range: IndexBounds): Promise<boolean> {
    const { firstIndex, lastIndex } = this.#range
    const newEntries = range.lastIndex - lastIndex
    if (range.firstIndex !== firstIndex || newEntries < 0 || newEntries > MAX_NEW.entries) return false
    try {
      // Fails where a scan would, as on a replicated log that another writer has taken over.
      await this.#log.keyIndex.query(() => undefined)
      if (newEntries > 0 && !(await this.#applyEntries(lastIndex + 1, range.lastIndex))) return false
    } catch {
      // The scan does not need these entries, and reports any problem that concerns it.
      return false
    }
    this.#range = range
    return !this.#wasTruncated
  }

  /** Resolves to false if it gives up. */
  async #applyEntries(from: number, to: number): Promise<boolean> {
    const cursor = this.#log.cursor({ live: false, raw: true, from, to })
    try {
      let bytes = 0
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        for (const entry of chunk) {
          bytes += (entry.data as Buffer).length
          this.#apply(entry)
        }
        if (bytes > MAX_NEW.bytes || this.#changes.size > MAX_CHANGES) return false
      }
      return true
    } finally {
      cursor.close()
    }
  }

  #apply(entry: EntryMetadata): void {
    const { key } = entry
    if (!key?.startsWith(this.#query.keyPrefix) || key <= this.#query.after || !this.#reaches(key)) return
    const isLive = !isDeletion(entry)
    const wasListed = this.#keys[this.#countUpTo(key) - 1] === key
    if (isLive === wasListed) this.#changes.delete(key)
    else this.#changes.set(key, isLive)
  }

  #reaches(key: string): boolean {
    return this.#lastKey === undefined || key <= this.#lastKey
  }

  #countUpTo(key: string): number {
    return bisect(0, this.#keys.length, at => this.#keys[at]! > key)
  }
}
