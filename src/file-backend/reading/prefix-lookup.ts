import { visitPostings } from '../../common/postings.js'
import { sizes } from '../../common/tuning.js'
import type { Entry } from '../../common/types/entries.js'
import type { Segment } from '../../segments/model/segment.js'
import { orUndefined } from '../../util/promises.js'
import { nextTurn } from '../../util/timers.js'
import type { FileKeyIndex } from '../keys/key-index.js'
import type { ReadRequest } from './block-source.js'
import type { ReadSide } from './read-side.js'

/** Matches per segment. Bounds the time for which collecting and sorting them blocks the event loop. */
const MAX_MATCHES = 16_384
const MAX_CHUNK_ENTRIES = 1024
/** Keys of a table that are examined between two turns of the event loop. All of them may match. */
const PAGE_KEYS = 512

/** The entries with a key prefix from some index up to `lastIndex`. */
export interface PrefixMatches {
  readonly stored: Entry<Buffer>[]
  readonly lastIndex: number
}

/**
 * Finds the entries of a rare key prefix in the key tables, for one replay. It never fails: if it cannot answer, the
 * cursor scans the segment, and that reports any error at the exact entry.
 */
export class PrefixLookup {
  readonly #side: ReadSide
  readonly #keyIndex: FileKeyIndex
  readonly #prefix: Buffer
  /**
   * The matches up to `lastIndex`. `indexes` is undefined if the segment is scanned. A listing stays valid after a tail
   * truncation, because entries that reuse an index are always written to another segment.
   */
  #listed:
    | { segment: Segment; lastIndex: number; indexes: Promise<readonly number[] | undefined> | undefined }
    | undefined

  constructor(side: ReadSide, keyIndex: FileKeyIndex, prefix: Buffer) {
    this.#side = side
    this.#keyIndex = keyIndex
    this.#prefix = prefix
  }

  /** Resolves to the next chunk of the request, or to undefined if it must be scanned. */
  async next(request: ReadRequest): Promise<PrefixMatches | undefined> {
    const { segment } = request
    const lastIndex = Math.min(request.lastIndex, segment.lastIndex)
    const range = { ...request, lastIndex }
    // After a tail truncation, the requested range can include entries that are appended after the listing.
    if (this.#listed?.segment !== segment || this.#listed.lastIndex < lastIndex)
      this.#listed = { segment, lastIndex, indexes: this.#list(range) }
    const listed = this.#listed
    const indexes = await listed.indexes
    const found = indexes && (await orUndefined(this.#read(indexes, range)))
    // A segment that has left the log must not be mistaken for one without matches.
    if (found !== undefined && this.#side.state.segments.includes(segment)) return found
    listed.indexes = undefined
    return undefined
  }

  async #list({ segment, index, lastIndex }: ReadRequest): Promise<number[] | undefined> {
    const count = lastIndex - index + 1
    // The cost of a listing does not shrink with the range.
    if (count < (segment.lastIndex - segment.firstIndex) / 4) return undefined
    const limit = Math.min(MAX_MATCHES, count / sizes.entriesPerPrefixMatch)
    return orUndefined(this.#indexesIn(segment, limit))
  }

  /**
   * The indexes of the segment's entries with the prefix, in order. Resolves with undefined if there are more than
   * `limit`, or if the key table would have to be built first. Rejects if the table is unreadable.
   */
  async #indexesIn(segment: Segment, limit: number): Promise<number[] | undefined> {
    const keyIndex = this.#keyIndex
    const { lastIndex } = segment
    const table = keyIndex.tableAtHand(segment, lastIndex)
    const indexes: number[] = []

    // A position in one table means nothing in another, so the search gives up if the table is replaced meanwhile.
    let position = 0
    while (table !== undefined && table === keyIndex.tableAtHand(segment, lastIndex)) {
      const { keys, next } = table.keys(position, PAGE_KEYS, this.#prefix)
      for (const key of keys) {
        const postings = keyIndex.postingsIn(table, key)
        if (indexes.length + postings.count > limit) return undefined
        visitPostings(postings, lastIndex, index => indexes.push(index) > 0)
      }

      // A typed array sorts numbers without calling a comparison function.
      if (next === undefined) return Array.from(Float64Array.from(indexes).sort())
      position = next
      await nextTurn()
    }
    return undefined
  }

  async #read(all: readonly number[], range: ReadRequest): Promise<PrefixMatches | undefined> {
    const indexes = all.filter(index => index >= range.index && index <= range.lastIndex)
    const lastIndex = indexes.length === 0 ? range.lastIndex : await this.#chunkEnd(indexes, range)
    if (lastIndex < range.index) return undefined
    const stored = await this.#side.getForCursor(indexes.filter(index => index <= lastIndex))
    return { stored, lastIndex }
  }

  /** A chunk must not split a batch, so it ends with the range or before the start of a commit. */
  async #chunkEnd(indexes: readonly number[], { segment, lastIndex }: ReadRequest): Promise<number> {
    const { tables, seekIndex } = this.#side
    await tables.find(segment, indexes[0]!)
    let bytes = 0
    const excess = indexes.find((index, at) => {
      bytes += tables.locate(segment, index)?.length ?? Infinity
      return at === MAX_CHUNK_ENTRIES || bytes > sizes.chunkBytes
    })
    if (excess === undefined) return lastIndex
    return (tables.scanFrom(segment, excess) ?? (await seekIndex.scanFrom(segment, excess))).index - 1
  }
}
