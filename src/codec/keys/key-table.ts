import type { IndexBounds } from '../../common/keys.js'
import type { Postings } from '../../common/postings.js'
import { BLOCK_PAYLOAD_OFFSET, openBlock } from '../metadata/block.js'
import { storedKey } from '../record/stored-key.js'
import { BloomFilter, FILTER_BLOCK_BYTES } from './bloom-filter.js'
import type { HashedKey } from './hashed-key.js'

/*
 * A key table maps the keys of one segment to their postings: the index and version of each entry. It is built in a
 * memtable and stored as an immutable hash table once the segment is sealed. Little endian:
 *
 *   header     a 96-byte block (block.ts): 32 segment identity (28), 60 buckets, 64 filter blocks, 68 directory CRC,
 *              72 highest ordinal, 76 offset of the deletions or 0, 80 the bucket of the highest key plus 1, or 0 if
 *              unknown, 84 the log's count of erasures plus 1, or 0 if unknown; u32 each
 *   directory  bucket offsets (one more than buckets), bucket CRCs, Bloom filter; all u32
 *   buckets    per key: key length u8, key, newest posting, then count, offset and CRC of its older postings, u32 each
 *   postings   ordinal in the segment u32, version f64; newest first, in blocks of 128. The CRC in the bucket covers the
 *              first block. Each later block is followed by its CRC, XORed with that one and with its number.
 *   deletions  if any entry has a first version: a second table of just those entries, whose postings hold that
 *              number instead of the version. Its offsets are relative to its own header.
 *
 * Only the directory stays in memory, at 2.25 bytes per key plus up to 6 KiB. Every byte that a lookup uses is checksummed, because no
 * entry checksum would expose a wrong "absent".
 */
export const MAGIC = 'WALRUSKT'
export const HEADER_BYTES = 96
const IDENTITY_BYTES = 28
export const AT = {
  identity: BLOCK_PAYLOAD_OFFSET,
  buckets: 60,
  filterBlocks: 64,
  crc: 68,
  lastOrdinal: 72,
  deletions: 76,
  highest: 80,
  erasures: 84,
}
export const POSTING_BYTES = 12
/** Size of a bucket record after its key. */
export const RECORD_BYTES = POSTING_BYTES + 12
/** A lookup reads or walks at most this many postings to reach one. */
export const BLOCK_POSTINGS = 128
export const BLOCK_BYTES = BLOCK_POSTINGS * POSTING_BYTES
export const KEYS_PER_BUCKET = 32

/** A key's share of the directory, rounded up: a filter block, and the offset and CRC of a bucket. */
const DIRECTORY_BYTES_PER_KEY = 9

/** The most that a table grows by these entries. Those without a key are undefined. */
export function maxTableGrowth(
  entries: readonly ({ key: string; firstVersion: number | undefined } | undefined)[],
): number {
  const seen = entries.length > 1 ? new Set<string>() : undefined
  let bytes = 0
  for (const entry of entries) {
    if (entry === undefined) continue
    const newKeyBytes = 1 + storedKey(entry.key)[0]! + RECORD_BYTES + DIRECTORY_BYTES_PER_KEY
    // One more byte per posting covers the CRC of its block.
    bytes += seen?.has(entry.key) ? POSTING_BYTES + 1 : newKeyBytes
    if (entry.firstVersion !== undefined) bytes += newKeyBytes
    seen?.add(entry.key)
  }
  return bytes
}

/** The exact segment content that a stored table describes. */
export interface TableIdentity extends IndexBounds {
  readonly salt: string
  readonly commitCrc: number
  /** An erasure changes nothing else. A table with a higher count is from after the backup that the log was restored from. */
  readonly erasures: number
  /** Whether the log comes from a backup. A table without a count may then be from after it too. */
  readonly isRestored?: boolean | undefined
}

export function encodeIdentity({ salt, lastIndex, commitCrc }: TableIdentity): Buffer {
  const bytes = Buffer.alloc(IDENTITY_BYTES)
  bytes.write(salt, 'hex')
  bytes.writeDoubleLE(lastIndex, 16)
  bytes.writeUInt32LE(commitCrc, 24)
  return bytes
}

export interface KeyPage {
  keys: string[]
  next: number | undefined
}

export interface KeyTable {
  /** The result is valid until the next call on any table. */
  find(key: HashedKey): Postings | undefined
  /**
   * Examines about `count` keys and returns those that start with the UTF-8 bytes of `prefix`. `from` is 0 or the `next`
   * of the previous page, which is undefined after the last one.
   */
  keys(from: number, count?: number, prefix?: Uint8Array): KeyPage
  /** The entries that have a first version, which takes the place of the version. Undefined if there are none. */
  readonly deletions: KeyTable | undefined
}

export function bucketsFor(keyCount: number): number {
  return Math.floor(keyCount / KEYS_PER_BUCKET) + 1
}

/** The part of a stored table that stays in memory. */
export class Directory {
  readonly bytes: Buffer
  readonly offsets: Uint32Array
  readonly crcs: Uint32Array
  readonly filter: BloomFilter

  constructor(buckets: number, filterBlocks: number) {
    const buffer = new ArrayBuffer(Directory.byteLength(buckets, filterBlocks))
    this.bytes = Buffer.from(buffer)
    this.offsets = new Uint32Array(buffer, 0, buckets + 1)
    this.crcs = new Uint32Array(buffer, 4 * (buckets + 1), buckets)
    this.filter = new BloomFilter(buffer, 4 * (2 * buckets + 1))
  }

  static byteLength(buckets: number, filterBlocks: number): number {
    return 4 * (2 * buckets + 1) + FILTER_BLOCK_BYTES * filterBlocks
  }

  bucket(hash: number): number {
    return (hash >>> 1) % this.crcs.length
  }
}

/** Reads `length` bytes of the table at `offset` into `target`. Returns the number of bytes read. */
export type ReadTable = (target: Buffer, length: number, offset: number) => number

export function readHeader(read: ReadTable, magic: string): Buffer {
  const header = Buffer.alloc(HEADER_BYTES)
  read(header, HEADER_BYTES, 0)
  if (openBlock(header, magic).kind !== 'ok') throw new Error('Invalid key table header')
  return header
}

export function checksumMismatch(offset: number): Error {
  return new Error(`Key table checksum mismatch at offset ${offset}`)
}
