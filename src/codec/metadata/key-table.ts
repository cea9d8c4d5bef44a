import { type IndexBounds, type KeyVisitor, MAX_KEY_BYTES } from '../../core/keys.js'
import { crc32 } from '../bytes/crc32.js'
import { BLOCK_PAYLOAD_OFFSET, finishBlock, openBlock } from './block.js'

/*
 * A key table maps the keys of one segment to their postings: the index and version of each entry. It is built in a
 * memtable and stored as an immutable hash table once the segment is sealed. Little endian:
 *
 *   header     a 96-byte block (block.ts): 32 segment identity (28), 60 buckets, 64 filter blocks, 68 directory CRC,
 *              72 highest ordinal; u32 each
 *   directory  bucket offsets (one more than buckets), bucket CRCs, Bloom filter; all u32
 *   buckets    per key: key length u8, key, newest posting, then count, offset and CRC of its older postings, u32 each
 *   postings   ordinal in the segment u32, version f64; newest first
 *
 * Only the directory stays in memory, at 2.25 bytes per key. Every byte that a lookup uses is checksummed, because no
 * entry checksum would expose a wrong "absent".
 */
const MAGIC = 'WALRUSKY'
const HEADER_BYTES = 96
const AT = { identity: BLOCK_PAYLOAD_OFFSET, buckets: 60, filterBlocks: 64, crc: 68, lastOrdinal: 72 }
const POSTING_BYTES = 12
/** Size of a bucket record after its key. */
const RECORD_BYTES = POSTING_BYTES + 12
const KEYS_PER_BUCKET = 32
/** A filter block has 64 bits, which gives 16 bits per key. */
const KEYS_PER_FILTER_BLOCK = 4
/** Postings that `encode` writes between two yields. */
const ENCODE_SLICE = 16_384

/** The exact segment content that a stored table describes. */
export interface TableIdentity extends IndexBounds {
  readonly salt: string
  readonly commitCrc: number
}

function encodeIdentity({ salt, lastIndex, commitCrc }: TableIdentity): Buffer {
  const bytes = Buffer.alloc(AT.buckets - AT.identity)
  bytes.write(salt, 'hex')
  bytes.writeDoubleLE(lastIndex, 16)
  bytes.writeUInt32LE(commitCrc, 24)
  return bytes
}

/** A reusable buffer for a key in its stored form (length, UTF-8) and its hash. */
export class HashedKey {
  readonly bytes = Buffer.alloc(1 + MAX_KEY_BYTES)
  hash = 0
  readonly #seed: number

  /** The seed differs between logs, so that a set of colliding keys cannot be prepared in advance. */
  constructor(seed: number) {
    this.#seed = seed | 0
  }

  set(key: string): this {
    const { bytes } = this
    const length = bytes.write(key, 1)
    bytes[0] = length
    let hash = this.#seed
    for (let i = 0; i <= length; i++) hash = mix(hash ^ bytes[i]!)
    this.hash = hash
    return this
  }

  isAt(stored: Uint8Array, at: number): boolean {
    const { bytes } = this
    if (stored[at] !== bytes[0]) return false
    // Backward, because keys tend to share a prefix.
    for (let i = bytes[0]!; i > 0; i--) if (stored[at + i] !== bytes[i]) return false
    return true
  }
}

/** The finalizer of MurmurHash3. */
function mix(value: number): number {
  let hash = Math.imul(value ^ (value >>> 16), 0x85ebca6b)
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35)
  return hash ^ (hash >>> 16)
}

/** Three bits of a filter word. A key sets bits in two adjacent words (blocked Bloom filter; Putze et al., 2007). */
function filterBits(hash: number): number {
  return (1 << hash) | (1 << (hash >>> 5)) | (1 << (hash >>> 10))
}

function keyAt(bytes: Buffer, at: number): string {
  return bytes.toString('utf8', at + 1, at + 1 + bytes[at]!)
}

/** Copies a stored key and returns its end in `target`. For a few bytes, a loop is faster than Buffer.copy(). */
function copyKey(source: Uint8Array, from: number, target: Uint8Array, to: number): number {
  const size = 1 + source[from]!
  for (let i = 0; i < size; i++) target[to + i] = source[from + i]!
  return to + size
}

function grow<T extends Int32Array | Float64Array>(array: T, minLength: number): T {
  const grown = new (array.constructor as new (length: number) => T)(Math.max(minLength, 2 * array.length))
  grown.set(array)
  return grown
}

export interface KeyTable {
  /** Returns false if the visitor stopped. */
  visit(key: HashedKey, visitor: KeyVisitor): boolean
  keys(): string[]
}

/** Columns of a memtable row. */
const HASH = 0
const KEY_OFFSET = 1
const NEWEST = 2
const ROW_WORDS = 3

/** An open-addressing hash table in typed arrays, which the garbage collector does not have to trace. */
export class KeyMemtable implements KeyTable {
  readonly #firstIndex: number
  /** Position in `#rows` plus 1, or 0 for a free slot. */
  #slots = new Int32Array(16)
  #rows = new Int32Array(4 * ROW_WORDS)
  #rowsEnd = 0
  #keys = Buffer.alloc(2 * (1 + MAX_KEY_BYTES))
  #keysEnd = 0
  /** By ordinal: the ordinal of the key's previous entry, or -1. */
  #previous = new Int32Array(8)
  #versions = new Float64Array(8)
  #postingCount = 0
  #lastOrdinal = 0

  constructor(firstIndex: number) {
    this.#firstIndex = firstIndex
  }

  /** Call in index order. */
  add(key: HashedKey, index: number, version: number): void {
    const slot = this.#findSlot(key)
    const row = this.#slots[slot] === 0 ? this.#insert(key, slot) : this.#slots[slot]! - 1
    const ordinal = index - this.#firstIndex
    if (ordinal >= this.#previous.length) {
      this.#previous = grow(this.#previous, ordinal + 1)
      this.#versions = grow(this.#versions, ordinal + 1)
    }
    this.#previous[ordinal] = this.#rows[row + NEWEST]!
    this.#versions[ordinal] = version
    this.#rows[row + NEWEST] = ordinal
    this.#postingCount++
    this.#lastOrdinal = ordinal
  }

  visit(key: HashedKey, visitor: KeyVisitor): boolean {
    const row = this.#slots[this.#findSlot(key)]! - 1
    if (row < 0) return true
    for (let ordinal = this.#rows[row + NEWEST]!; ordinal >= 0; ordinal = this.#previous[ordinal]!) {
      if (!visitor(this.#firstIndex + ordinal, this.#versions[ordinal]!)) return false
    }
    return true
  }

  keys(): string[] {
    const keys: string[] = []
    for (let at = 0; at < this.#keysEnd; at += 1 + this.#keys[at]!) keys.push(keyAt(this.#keys, at))
    return keys
  }

  #findSlot(key: HashedKey): number {
    const rows = this.#rows
    const mask = this.#slots.length - 1
    for (let slot = key.hash & mask; ; slot = (slot + 1) & mask) {
      const row = this.#slots[slot]! - 1
      if (row < 0 || (rows[row + HASH] === key.hash && key.isAt(this.#keys, rows[row + KEY_OFFSET]!))) return slot
    }
  }

  #insert(key: HashedKey, slot: number): number {
    const row = this.#rowsEnd
    this.#rowsEnd += ROW_WORDS
    if (this.#rowsEnd > this.#rows.length) this.#rows = grow(this.#rows, this.#rowsEnd)
    if (this.#keysEnd + key.bytes.length > this.#keys.length)
      this.#keys = Buffer.concat([this.#keys], 2 * this.#keys.length)
    this.#rows[row + HASH] = key.hash
    this.#rows[row + KEY_OFFSET] = this.#keysEnd
    this.#rows[row + NEWEST] = -1
    this.#keysEnd = copyKey(key.bytes, 0, this.#keys, this.#keysEnd)
    this.#slots[slot] = row + 1
    if (this.#rowsEnd / ROW_WORDS > this.#slots.length / 2) this.#rehash()
    return row
  }

  #rehash(): void {
    const slots = new Int32Array(2 * this.#slots.length)
    const mask = slots.length - 1
    for (let row = 0; row < this.#rowsEnd; row += ROW_WORDS) {
      let slot = this.#rows[row + HASH]! & mask
      while (slots[slot] !== 0) slot = (slot + 1) & mask
      slots[slot] = row + 1
    }
    this.#slots = slots
  }

  /** Serializes the table in two linear passes. Yields periodically, so that the caller can run the event loop. */
  *encode(identity: TableIdentity): Generator<void, Buffer> {
    const rows = this.#rows
    const keyCount = this.#rowsEnd / ROW_WORDS
    const directory = new Directory(
      Math.floor(keyCount / KEYS_PER_BUCKET) + 1,
      Math.floor(keyCount / KEYS_PER_FILTER_BLOCK) + 1,
    )
    const { offsets, crcs } = directory
    offsets[0] = HEADER_BYTES + directory.bytes.length
    for (let row = 0; row < this.#rowsEnd; row += ROW_WORDS) {
      offsets[directory.bucket(rows[row + HASH]!) + 1]! += 1 + this.#keys[rows[row + KEY_OFFSET]!]! + RECORD_BYTES
    }
    for (let bucket = 1; bucket < offsets.length; bucket++) offsets[bucket]! += offsets[bucket - 1]!

    const bucketEnds = offsets.slice()
    let postingsEnd = offsets.at(-1)!
    const bytes = Buffer.alloc(postingsEnd + (this.#postingCount - keyCount) * POSTING_BYTES)
    let written = 0
    const writePosting = (ordinal: number, at: number): number => {
      written++
      return bytes.writeDoubleLE(this.#versions[ordinal]!, bytes.writeUInt32LE(ordinal, at))
    }
    for (let row = 0; row < this.#rowsEnd; row += ROW_WORDS) {
      const newest = rows[row + NEWEST]!
      const start = postingsEnd
      for (let ordinal = this.#previous[newest]!; ordinal >= 0; ordinal = this.#previous[ordinal]!) {
        postingsEnd = writePosting(ordinal, postingsEnd)
      }
      directory.addToFilter(rows[row + HASH]!)
      const bucket = directory.bucket(rows[row + HASH]!)
      let at = writePosting(newest, copyKey(this.#keys, rows[row + KEY_OFFSET]!, bytes, bucketEnds[bucket]!))
      at = bytes.writeUInt32LE((postingsEnd - start) / POSTING_BYTES, at)
      at = bytes.writeUInt32LE(start, at)
      at = bytes.writeUInt32LE(crc32(bytes, start, postingsEnd), at)
      bucketEnds[bucket] = at
      if (at === offsets[bucket + 1]) crcs[bucket] = crc32(bytes, offsets[bucket]!, at)
      if (written >= ENCODE_SLICE) {
        written = 0
        yield
      }
    }

    bytes.set(directory.bytes, HEADER_BYTES)
    bytes.set(encodeIdentity(identity), AT.identity)
    bytes.writeUInt32LE(crcs.length, AT.buckets)
    bytes.writeUInt32LE(directory.filterBlocks, AT.filterBlocks)
    bytes.writeUInt32LE(crc32(bytes, HEADER_BYTES, offsets[0]), AT.crc)
    bytes.writeUInt32LE(this.#lastOrdinal, AT.lastOrdinal)
    finishBlock(bytes.subarray(0, HEADER_BYTES), MAGIC)
    return bytes
  }
}

/** The part of a stored table that stays in memory. */
class Directory {
  readonly bytes: Buffer
  readonly offsets: Uint32Array
  readonly crcs: Uint32Array
  readonly filterBlocks: number
  readonly #filter: Int32Array

  constructor(buckets: number, filterBlocks: number) {
    const buffer = new ArrayBuffer(4 * (2 * buckets + 1) + 8 * filterBlocks)
    this.bytes = Buffer.from(buffer)
    this.offsets = new Uint32Array(buffer, 0, buckets + 1)
    this.crcs = new Uint32Array(buffer, 4 * (buckets + 1), buckets)
    this.#filter = new Int32Array(buffer, 4 * (2 * buckets + 1))
    this.filterBlocks = filterBlocks
  }

  bucket(hash: number): number {
    return (hash >>> 1) % this.crcs.length
  }

  addToFilter(hash: number): void {
    const word = 2 * ((hash >>> 1) % this.filterBlocks)
    const bits = mix(hash)
    this.#filter[word]! |= filterBits(bits)
    this.#filter[word + 1]! |= filterBits(bits >>> 15)
  }

  mayContain(hash: number): boolean {
    const word = 2 * ((hash >>> 1) % this.filterBlocks)
    const bits = mix(hash)
    return ((filterBits(bits) & ~this.#filter[word]!) | (filterBits(bits >>> 15) & ~this.#filter[word + 1]!)) === 0
  }
}

/** Reads `length` bytes of the table at `offset` into `target`. Returns the number of bytes read. */
type ReadTable = (target: Buffer, length: number, offset: number) => number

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
  readonly #firstIndex: number
  readonly #lastIndex: number
  readonly #id = ++lastTableId
  readonly #read: ReadTable
  readonly #directory: Directory

  constructor(identity: TableIdentity, read: ReadTable) {
    this.#firstIndex = identity.firstIndex
    this.#read = read
    const header = Buffer.alloc(HEADER_BYTES)
    read(header, HEADER_BYTES, 0)
    if (openBlock(header, MAGIC).kind !== 'ok') throw new Error('Invalid key table header')
    if (!encodeIdentity(identity).equals(header.subarray(AT.identity, AT.buckets))) {
      throw new Error('The key table does not match its segment')
    }
    this.#lastIndex = identity.firstIndex + header.readUInt32LE(AT.lastOrdinal)
    this.#directory = new Directory(header.readUInt32LE(AT.buckets), header.readUInt32LE(AT.filterBlocks))
    const { bytes } = this.#directory
    this.#readVerified(HEADER_BYTES, bytes.length, header.readUInt32LE(AT.crc), bytes)
  }

  visit(key: HashedKey, visitor: KeyVisitor): boolean {
    if (!this.#directory.mayContain(key.hash)) return true
    const { bytes, length } = this.#readBucket(this.#directory.bucket(key.hash))
    let at = 0
    while (at < length && !key.isAt(bytes, at)) at += 1 + bytes[at]! + RECORD_BYTES
    if (at >= length) return true
    at += 1 + bytes[at]!
    if (!this.#visitPosting(bytes, at, visitor)) return false
    at += POSTING_BYTES
    const olderBytes = bytes.readUInt32LE(at) * POSTING_BYTES
    if (olderBytes === 0) return true
    const older = this.#readVerified(bytes.readUInt32LE(at + 4), olderBytes, bytes.readUInt32LE(at + 8))
    for (at = 0; at < olderBytes; at += POSTING_BYTES) if (!this.#visitPosting(older, at, visitor)) return false
    return true
  }

  keys(): string[] {
    const keys: string[] = []
    for (let bucket = 0; bucket < this.#directory.crcs.length; bucket++) {
      const { bytes, length } = this.#readBucket(bucket)
      for (let at = 0; at < length; at += 1 + bytes[at]! + RECORD_BYTES) keys.push(keyAt(bytes, at))
    }
    return keys
  }

  /** Whether all postings are in the range. The table of a truncated segment may list removed entries. */
  isWithin({ firstIndex, lastIndex }: IndexBounds): boolean {
    return firstIndex <= this.#firstIndex && this.#lastIndex <= lastIndex
  }

  #visitPosting(bytes: Buffer, at: number, visitor: KeyVisitor): boolean {
    return visitor(this.#firstIndex + bytes.readUInt32LE(at), bytes.readDoubleLE(at + 4))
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
    if (this.#read(bytes, length, offset) === length && crc32(bytes, 0, length) === crc) return bytes
    throw new Error(`Key table checksum mismatch at offset ${offset}`)
  }
}
