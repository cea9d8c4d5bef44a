import { type IndexBounds, PAGE_KEYS } from '../../common/keys.js'
import type { Postings } from '../../common/postings.js'
import { crc32, crc32OfAll } from '../bytes/crc32.js'
import { type HashedKey, hasPrefix, isHigherKey, keyAt } from './hashed-key.js'
import {
  AT,
  BLOCK_BYTES,
  BLOCK_POSTINGS,
  checksumMismatch,
  Directory,
  encodeIdentity,
  HEADER_BYTES,
  KEYS_PER_BUCKET,
  type KeyPage,
  type KeyTable,
  MAGIC,
  POSTING_BYTES,
  RECORD_BYTES,
  type ReadTable,
  readHeader,
  type TableIdentity,
} from './key-table.js'

/** The header from the identity to the CRC of the directory, which has the CRC of every bucket. */
export const FINGERPRINT_BYTES = 40

/** Lookups are synchronous, so all tables share one read buffer. */
const scratch = Buffer.allocUnsafeSlow(16 << 10)

/**
 * A direct-mapped cache of verified buckets, shared by all tables. Callers typically read a key and then append to it,
 * which looks up the same bucket twice. Tables are immutable, so nothing needs invalidation.
 */
const BUCKET_CACHE_SLOTS = 256
const CACHED_BUCKET_BYTES = 4096
const bucketCache = new Array<{ tableId: number; bucket: number; bytes: Buffer } | undefined>(BUCKET_CACHE_SLOTS)
let lastTableId = 0

/** A serialized key table. The constructor and every method throw if they read stale or corrupt bytes. */
export class StoredKeyTable implements KeyTable {
  readonly deletions: StoredKeyTable | undefined
  readonly lastIndex: number
  /** Identifies the segment and the table's content, which an erasure changes. */
  readonly fingerprint: Buffer
  readonly #firstIndex: number
  readonly #id = ++lastTableId
  /** -1 if the table does not record it. */
  readonly #highestBucket: number
  readonly #read: ReadTable
  readonly #directory: Directory

  constructor(identity: TableIdentity, read: ReadTable) {
    this.#firstIndex = identity.firstIndex
    this.#read = read
    const header = readHeader(read, MAGIC)
    const isOfSegment = encodeIdentity(identity).equals(header.subarray(AT.identity, AT.buckets))
    const erasures = header.readUInt32LE(AT.erasures) - 1
    const mayBeNewer = erasures === -1 ? identity.isRestored : erasures > identity.erasures
    if (!isOfSegment || mayBeNewer) throw new Error('The key table does not match its segment')
    this.fingerprint = header.subarray(AT.identity, AT.identity + FINGERPRINT_BYTES)
    this.lastIndex = identity.firstIndex + header.readUInt32LE(AT.lastOrdinal)
    this.#highestBucket = header.readUInt32LE(AT.highest) - 1
    this.#directory = new Directory(header.readUInt32LE(AT.buckets), header.readUInt32LE(AT.filterBlocks))
    const { bytes } = this.#directory
    this.#readVerified(HEADER_BYTES, bytes.length, header.readUInt32LE(AT.crc), bytes)
    const start = header.readUInt32LE(AT.deletions)
    const readDeletions: ReadTable = (target, length, offset) => read(target, length, start + offset)
    this.deletions = start === 0 ? undefined : new StoredKeyTable(identity, readDeletions)
  }

  /** Asks only the Bloom filter, so it needs no I/O and never throws. */
  lacks(key: HashedKey): boolean {
    return this.#directory.filter.lacks(key.hash)
  }

  find(key: HashedKey): Postings | undefined {
    if (this.lacks(key)) return undefined
    const { bytes, length } = this.#readBucket(this.#directory.bucket(key.hash))
    let at = 0
    while (at < length && !key.isAt(bytes, at)) at += 1 + bytes[at]! + RECORD_BYTES
    return at < length ? new StoredPostings(this.#firstIndex, this.#read, bytes, at + 1 + bytes[at]!) : undefined
  }

  keys(from: number, count = PAGE_KEYS, prefix?: Uint8Array): KeyPage {
    const keys: string[] = []
    const next = this.forEachKey(from, count, (bytes, at) => {
      if (hasPrefix(bytes, at, prefix)) keys.push(keyAt(bytes, at))
    })
    return { keys, next }
  }

  /** The higher of `floor` and this table's highest key, in stored form. Undefined if the table does not record it. */
  highestKey(floor: Buffer): Buffer | undefined {
    if (this.#highestBucket < 0) return undefined
    const { bytes, length } = this.#readBucket(this.#highestBucket)
    let highest = floor
    for (let at = 0; at < length; at += 1 + bytes[at]! + RECORD_BYTES)
      if (isHigherKey(bytes, at, highest, 0)) highest = Buffer.copyBytesFrom(bytes, at, 1 + bytes[at]!)
    return highest
  }

  get maxKeyCount(): number {
    return this.#directory.crcs.length * KEYS_PER_BUCKET
  }

  /** Visits about `count` keys in their stored form. Returns the next bucket, if there is one. */
  forEachKey(from: number, count: number, visit: (bytes: Buffer, at: number) => void): number | undefined {
    const { offsets, crcs } = this.#directory
    let bucket = from
    for (let seen = 0; bucket < crcs.length && seen < count; ) {
      // Buckets are adjacent, so one read takes as many as fit.
      const start = offsets[bucket]!
      let end = bucket + 1
      while (end < crcs.length && offsets[end + 1]! - start <= scratch.length) end++
      const length = offsets[end]! - start
      const bytes = length <= scratch.length ? scratch : Buffer.allocUnsafe(length)
      if (this.#read(bytes, length, start) !== length) throw checksumMismatch(start)

      for (let at = 0; bucket < end && seen < count; bucket++) {
        const bucketEnd = offsets[bucket + 1]! - start
        if (crc32(bytes, at, bucketEnd) !== crcs[bucket]) throw checksumMismatch(start + at)
        for (; at < bucketEnd; at += 1 + bytes[at]! + RECORD_BYTES, seen++) visit(bytes, at)
      }
    }
    return bucket < crcs.length ? bucket : undefined
  }

  /** Whether all postings are in the range. The table of a truncated segment may list removed entries. */
  isWithin({ firstIndex, lastIndex }: IndexBounds): boolean {
    return firstIndex <= this.#firstIndex && this.lastIndex <= lastIndex
  }

  #readBucket(bucket: number): { bytes: Buffer; length: number } {
    const { offsets, crcs } = this.#directory
    const length = offsets[bucket + 1]! - offsets[bucket]!
    if (length > CACHED_BUCKET_BYTES)
      return { bytes: this.#readVerified(offsets[bucket]!, length, crcs[bucket]!), length }
    const slot = (this.#id + bucket) % BUCKET_CACHE_SLOTS
    bucketCache[slot] ??= { tableId: 0, bucket, bytes: Buffer.allocUnsafeSlow(CACHED_BUCKET_BYTES) }
    const cached = bucketCache[slot]
    if (cached.tableId !== this.#id || cached.bucket !== bucket) {
      cached.tableId = 0 // A failed read leaves the slot empty.
      this.#readVerified(offsets[bucket]!, length, crcs[bucket]!, cached.bytes)
      cached.tableId = this.#id
      cached.bucket = bucket
    }
    return { bytes: cached.bytes, length }
  }

  #readVerified(offset: number, length: number, crc: number, target?: Buffer): Buffer {
    const bytes = target ?? (length <= scratch.length ? scratch : Buffer.allocUnsafe(length))
    if (this.#read(bytes, length, offset) === length && crc32OfAll(bytes.subarray(0, length)) === crc) return bytes
    throw checksumMismatch(offset)
  }
}

const blockScratch = Buffer.allocUnsafeSlow(BLOCK_BYTES + 4)

/** The postings of one bucket record. The older ones are read and verified one block at a time. */
class StoredPostings implements Postings {
  readonly count: number
  readonly #firstIndex: number
  readonly #read: ReadTable
  readonly #newestOrdinal: number
  readonly #newestVersion: number
  readonly #offset: number
  readonly #firstCrc: number
  /** The block in `blockScratch`. */
  #block = -1

  constructor(firstIndex: number, read: ReadTable, bucket: Buffer, at: number) {
    this.#firstIndex = firstIndex
    this.#read = read
    this.#newestOrdinal = bucket.readUInt32LE(at)
    this.#newestVersion = bucket.readDoubleLE(at + 4)
    this.count = bucket.readUInt32LE(at + POSTING_BYTES) + 1
    this.#offset = bucket.readUInt32LE(at + POSTING_BYTES + 4)
    this.#firstCrc = bucket.readUInt32LE(at + POSTING_BYTES + 8)
  }

  indexAt(position: number): number {
    const isNewest = position === this.count - 1
    return this.#firstIndex + (isNewest ? this.#newestOrdinal : blockScratch.readUInt32LE(this.#load(position)))
  }

  versionAt(position: number): number {
    return position === this.count - 1 ? this.#newestVersion : blockScratch.readDoubleLE(this.#load(position) + 4)
  }

  /** Returns the offset of an older posting in `blockScratch`. */
  #load(position: number): number {
    const stored = this.count - 2 - position
    const block = Math.floor(stored / BLOCK_POSTINGS)
    if (block !== this.#block) {
      const bytes = Math.min(BLOCK_BYTES, (this.count - 1) * POSTING_BYTES - block * BLOCK_BYTES)
      const length = block === 0 ? bytes : bytes + 4
      const offset = this.#offset + block * BLOCK_BYTES + 4 * Math.max(0, block - 1)
      const isComplete = this.#read(blockScratch, length, offset) === length
      const expected = (this.#firstCrc ^ block ^ (block === 0 ? 0 : blockScratch.readUInt32LE(bytes))) >>> 0
      if (!isComplete || crc32(blockScratch, 0, bytes) !== expected) throw checksumMismatch(offset)
      this.#block = block
    }
    return (stored % BLOCK_POSTINGS) * POSTING_BYTES
  }
}
