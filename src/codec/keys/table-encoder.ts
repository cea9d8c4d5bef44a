import { sizes } from '../../common/tuning.js'
import { crc32, crc32OfAll } from '../bytes/crc32.js'
import { finishBlock } from '../metadata/block.js'
import { copyKey } from '../record/stored-key.js'
import { filterBlocksFor } from './bloom-filter.js'
import { isHigherKey } from './hashed-key.js'
import {
  AT,
  BLOCK_BYTES,
  BLOCK_POSTINGS,
  bucketsFor,
  Directory,
  encodeIdentity,
  HEADER_BYTES,
  MAGIC,
  POSTING_BYTES,
  RECORD_BYTES,
  type TableIdentity,
} from './key-table.js'
import type { PostingLog } from './posting-log.js'

/** Each slice of buckets costs a pass over the entries. */
const MAX_SLICES = 4
/** Postings that are encoded between two yields. */
const POSTINGS_PER_STEP = 16_384

/** Bytes of a file, valid until the next step of their generator. A step without any only lets the event loop run. */
export type EncodeStep = { bytes: Buffer; position: number } | undefined

export interface TableSize {
  keyCount: number
  keyBytes: number
  olderPostings: number
}

/** It can be too high by one CRC per block of postings. */
export function maxTableBytes(size: TableSize): number {
  const directoryBytes = Directory.byteLength(bucketsFor(size.keyCount), filterBlocksFor(size.keyCount))
  return HEADER_BYTES + directoryBytes + bucketBytes(size) + maxOlderBytes(size)
}

function bucketBytes({ keyCount, keyBytes }: TableSize): number {
  return keyBytes + keyCount * RECORD_BYTES
}

function maxOlderBytes({ olderPostings }: TableSize): number {
  return olderPostings * POSTING_BYTES + 4 * Math.floor(olderPostings / BLOCK_POSTINGS)
}

/** Serializes the postings of one segment. The buckets are most of a table, so they pass through one buffer in slices. */
export class TableEncoder {
  readonly #log: PostingLog
  readonly #identity: TableIdentity
  /** The ordinals of the segment's first entry, and of its last one that has a key. */
  readonly #start: number
  readonly #end: number
  readonly #directory: Directory
  readonly #bucketsPerSlice: number
  /** For the first entry of each key, the number of its bucket's slice, from 1. Counts from `#start`. */
  readonly #sliceOf: Uint8Array
  readonly #highestBucket: number
  /** Where the next key of each bucket goes. */
  readonly #bucketEnds: Uint32Array
  readonly #older: Output
  #olderLength = 0

  constructor(log: PostingLog, identity: TableIdentity, size: TableSize) {
    this.#log = log
    this.#identity = identity
    this.#start = identity.firstIndex - log.firstIndex
    this.#end = Math.min(identity.lastIndex, log.lastIndex) - log.firstIndex
    while (this.#end >= this.#start && !log.hasPosting(this.#end)) this.#end--

    const buckets = bucketsFor(size.keyCount)
    const slices = Math.min(MAX_SLICES, Math.floor(bucketBytes(size) / sizes.keyTableSliceBytes) + 1)
    this.#directory = new Directory(buckets, filterBlocksFor(size.keyCount))
    this.#bucketsPerSlice = Math.ceil(buckets / slices)
    this.#sliceOf = new Uint8Array(Math.max(0, this.#end + 1 - this.#start))
    this.#highestBucket = this.#layOut()

    const { offsets } = this.#directory
    offsets[0] = HEADER_BYTES + this.#directory.bytes.length
    for (let bucket = 1; bucket <= buckets; bucket++) offsets[bucket]! += offsets[bucket - 1]!
    this.#bucketEnds = offsets.slice()
    this.#older = outputOf(maxOlderBytes(size))
  }

  /** Writes the table at `base` in its file, and returns its end. The table of deletions, if any, starts there. */
  *encode(base: number, hasDeletions: boolean): Generator<EncodeStep, number> {
    const { offsets, crcs } = this.#directory
    const slices: { first: number; end: number }[] = []
    for (let first = 0; first < crcs.length; first += this.#bucketsPerSlice)
      slices.push({ first, end: Math.min(first + this.#bucketsPerSlice, crcs.length) })

    const output = outputOf(Math.max(...slices.map(({ first, end }) => offsets[end]! - offsets[first]!)))
    for (const [i, { first, end }] of slices.entries()) {
      const from = offsets[first]!
      for (let next = this.#start; next <= this.#end; yield) next = this.#writeKeys(i + 1, next, output, from)
      for (let bucket = first; bucket < end; bucket++)
        crcs[bucket] = crc32OfAll(output.bytes.subarray(offsets[bucket]! - from, offsets[bucket + 1]! - from))
      yield { bytes: output.bytes.subarray(0, offsets[end]! - from), position: base + from }
    }

    const length = offsets.at(-1)! + this.#olderLength
    yield { bytes: this.#older.bytes.subarray(0, this.#olderLength), position: base + offsets.at(-1)! }
    yield { bytes: this.#headerAndDirectory(hasDeletions ? length : 0), position: base }
    return base + length
  }

  /** Fills the filter and `#sliceOf`, and puts the size of each bucket after its offset. Returns the highest key's bucket. */
  #layOut(): number {
    const log = this.#log
    const keys = log.storedKeys
    const directory = this.#directory
    let highestAt = 0
    let highestBucket = 0
    for (let ordinal = this.#end; ordinal >= this.#start; ordinal--) {
      if (!log.hasPosting(ordinal) || log.previousOf(ordinal) >= this.#start) continue
      const hash = log.hashOf(ordinal)
      const at = log.keyOffsetOf(ordinal)
      const bucket = directory.bucket(hash)
      directory.offsets[bucket + 1]! += 1 + keys[at]! + RECORD_BYTES
      directory.filter.add(hash)
      this.#sliceOf[ordinal - this.#start] = Math.floor(bucket / this.#bucketsPerSlice) + 1
      if (!isHigherKey(keys, at, keys, highestAt)) continue
      highestAt = at
      highestBucket = bucket
    }
    return highestBucket
  }

  /**
   * Writes about POSTINGS_PER_STEP postings, of the slice's keys that start at the ordinal `from` or later. `output` starts
   * at the offset `sliceAt` of the table. Returns the ordinal at which to go on.
   */
  #writeKeys(slice: number, from: number, output: Output, sliceAt: number): number {
    const log = this.#log
    let first = from
    for (let written = 0; first <= this.#end && written < POSTINGS_PER_STEP; first++) {
      if (this.#sliceOf[first - this.#start] !== slice) continue
      const bucket = this.#directory.bucket(log.hashOf(first))
      const newest = log.newestOf(first, this.#end)
      const keyEnd = copyKey(log.storedKeys, log.keyOffsetOf(first), output.bytes, this.#bucketEnds[bucket]! - sliceAt)
      const at = this.#writePosting(newest, output, keyEnd)
      written += 1 + this.#writeOlder(newest, output, at)
      this.#bucketEnds[bucket] = sliceAt + keyEnd + RECORD_BYTES
    }
    return first
  }

  /** Writes the postings before `newest`, and puts their count, offset and first CRC into the bucket record. Returns the count. */
  #writeOlder(newest: number, record: Output, at: number): number {
    const older = this.#older
    const { offsets } = this.#directory
    record.view.setUint32(at + 4, offsets[offsets.length - 1]! + this.#olderLength, true)
    let count = 0
    let firstCrc = 0
    for (let ordinal = this.#log.previousOf(newest), block = 0; ordinal >= this.#start; block++) {
      const blockStart = this.#olderLength
      for (; ordinal >= this.#start && this.#olderLength < blockStart + BLOCK_BYTES; count++) {
        this.#olderLength = this.#writePosting(ordinal, older, this.#olderLength)
        ordinal = this.#log.previousOf(ordinal)
      }
      const crc = crc32(older.bytes, blockStart, this.#olderLength)
      if (block === 0) firstCrc = crc
      else this.#olderLength = older.bytes.writeUInt32LE((crc ^ firstCrc ^ block) >>> 0, this.#olderLength)
    }
    record.view.setUint32(at, count, true)
    record.view.setUint32(at + 8, firstCrc, true)
    return count
  }

  #writePosting(ordinal: number, { view }: Output, at: number): number {
    view.setUint32(at, ordinal - this.#start, true)
    view.setFloat64(at + 4, this.#log.versionOf(ordinal), true)
    return at + POSTING_BYTES
  }

  #headerAndDirectory(deletionsAt: number): Buffer {
    const directory = this.#directory
    const header = Buffer.alloc(HEADER_BYTES)
    header.set(encodeIdentity(this.#identity), AT.identity)
    header.writeUInt32LE(directory.crcs.length, AT.buckets)
    header.writeUInt32LE(directory.filter.blocks, AT.filterBlocks)
    header.writeUInt32LE(crc32OfAll(directory.bytes), AT.crc)
    header.writeUInt32LE(Math.max(0, this.#end - this.#start), AT.lastOrdinal)
    header.writeUInt32LE(deletionsAt, AT.deletions)
    header.writeUInt32LE(this.#highestBucket + 1, AT.highest)
    header.writeUInt32LE(this.#identity.erasures + 1, AT.erasures)
    finishBlock(header, MAGIC)
    return Buffer.concat([header, directory.bytes])
  }
}

/** The view is there because Buffer's own methods check their arguments, which would take a third of the time. */
interface Output {
  readonly bytes: Buffer
  readonly view: DataView
}

function outputOf(length: number): Output {
  const buffer = new ArrayBuffer(length)
  return { bytes: Buffer.from(buffer), view: new DataView(buffer) }
}
