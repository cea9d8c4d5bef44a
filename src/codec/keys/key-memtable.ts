import { PAGE_KEYS } from '../../common/keys.js'
import type { Postings } from '../../common/postings.js'
import type { HashedKey } from './hashed-key.js'
import type { KeyPage, KeyTable, TableIdentity } from './key-table.js'
import type { PostingLog } from './posting-log.js'
import { type EncodeStep, maxTableBytes, TableEncoder, type TableSize } from './table-encoder.js'

/** One segment's part of a PostingLog. As after a tail truncation, it can have postings after the segment's end. */
export class KeyMemtable implements KeyTable {
  readonly log: PostingLog
  readonly #firstIndex: number
  /** Counts the entries before `#unmeasuredIndex`. */
  readonly #size: TableSize = { keyCount: 0, keyBytes: 0, olderPostings: 0 }
  #unmeasuredIndex: number
  #deletions: KeyMemtable | undefined

  constructor(log: PostingLog, firstIndex: number) {
    this.log = log
    this.#firstIndex = this.#unmeasuredIndex = firstIndex
  }

  get deletions(): KeyMemtable | undefined {
    this.#deletions ??= this.log.deletions && new KeyMemtable(this.log.deletions, this.#firstIndex)
    return this.#deletions
  }

  lacks(key: HashedKey): boolean {
    return this.log.newest(key) < this.#firstIndex
  }

  find(key: HashedKey): Postings | undefined {
    return this.log.find(key, this.#firstIndex)
  }

  keys(from: number, count = PAGE_KEYS, prefix?: Uint8Array): KeyPage {
    return this.log.keys(this.#firstIndex, from, count, prefix)
  }

  /** The most that the result of `encode` takes. Counts each entry once, however often it is called. */
  maxEncodedBytes(lastIndex: number): number {
    return maxTableBytes(this.#sizeUpTo(lastIndex)) + (this.#deletionsUpTo(lastIndex)?.maxEncodedBytes(lastIndex) ?? 0)
  }

  /** Writes the table at `base` in its file, and returns its end. */
  *encode(identity: TableIdentity, base = 0): Generator<EncodeStep, number> {
    const encoder = new TableEncoder(this.log, identity, this.#sizeUpTo(identity.lastIndex))
    const deletions = this.#deletionsUpTo(identity.lastIndex)
    const end = yield* encoder.encode(base, deletions !== undefined)
    return deletions === undefined ? end : yield* deletions.encode(identity, end)
  }

  #sizeUpTo(lastIndex: number): TableSize {
    const { log } = this
    const size = this.#size
    const start = this.#firstIndex - log.firstIndex
    const end = Math.min(lastIndex, log.lastIndex) - log.firstIndex
    let ordinal = this.#unmeasuredIndex - log.firstIndex
    for (; ordinal <= end; ordinal++) {
      if (!log.hasPosting(ordinal)) continue
      if (log.previousOf(ordinal) >= start) size.olderPostings++
      else {
        size.keyCount++
        size.keyBytes += 1 + log.storedKeys[log.keyOffsetOf(ordinal)]!
      }
    }
    this.#unmeasuredIndex = log.firstIndex + ordinal
    return size
  }

  #deletionsUpTo(lastIndex: number): KeyMemtable | undefined {
    const { deletions } = this
    return deletions !== undefined && deletions.#sizeUpTo(lastIndex).keyCount > 0 ? deletions : undefined
  }
}
