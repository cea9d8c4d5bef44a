import { crc32OfAll } from '../bytes/crc32.js'
import { finishBlock } from '../metadata/block.js'
import { BloomFilter, FILTER_BLOCK_BYTES } from './bloom-filter.js'
import type { HashedKey } from './hashed-key.js'
import { AT, checksumMismatch, HEADER_BYTES, type ReadTable, readHeader } from './key-table.js'
import { FINGERPRINT_BYTES, type StoredKeyTable } from './stored-key-table.js'

const MAGIC = 'WALRUSKF'
const KEYS_PER_STEP = 16_384

/**
 * One Bloom filter for the key tables of adjacent segments. Its file has a header like a table's, which counts tables in
 * the place of buckets. The filter and the fingerprints of the tables follow, newest first, under one CRC.
 *
 * It names tables and not segments, because an erasure leaves the identity of a segment unchanged. A filter from after
 * an erasure would otherwise hide the keys of a backup from before it.
 */
export class MergedFilter {
  readonly #bits: Buffer
  readonly #filter: BloomFilter
  readonly #fingerprints: Buffer[] = []

  constructor(blocks: number) {
    const buffer = new ArrayBuffer(FILTER_BLOCK_BYTES * blocks)
    this.#bits = Buffer.from(buffer)
    this.#filter = new BloomFilter(buffer, 0)
  }

  /** Throws if the bytes are corrupt. */
  static decode(read: ReadTable): MergedFilter {
    const header = readHeader(read, MAGIC)
    const filter = new MergedFilter(header.readUInt32LE(AT.filterBlocks))
    const bits = filter.#bits
    const fingerprints = Buffer.alloc(FINGERPRINT_BYTES * header.readUInt32LE(AT.buckets))
    read(bits, bits.length, HEADER_BYTES)
    read(fingerprints, fingerprints.length, HEADER_BYTES + bits.length)
    for (let at = 0; at < fingerprints.length; at += FINGERPRINT_BYTES)
      filter.#fingerprints.push(fingerprints.subarray(at, at + FINGERPRINT_BYTES))
    if (filter.#crc() !== header.readUInt32LE(AT.crc)) throw checksumMismatch(HEADER_BYTES)
    return filter
  }

  encode(): Buffer {
    const header = Buffer.alloc(HEADER_BYTES)
    header.writeUInt32LE(this.segmentCount, AT.buckets)
    header.writeUInt32LE(this.#filter.blocks, AT.filterBlocks)
    header.writeUInt32LE(this.#crc(), AT.crc)
    finishBlock(header, MAGIC)
    return Buffer.concat([header, this.#bits, ...this.#fingerprints])
  }

  get segmentCount(): number {
    return this.#fingerprints.length
  }

  /** Adds the next older table. Yields before each step, and throws if the table is corrupt. */
  *add(table: StoredKeyTable, key: HashedKey): Generator<void, void> {
    const add = (bytes: Buffer, at: number) => this.#filter.add(key.setStored(bytes, at).hash)
    for (let from: number | undefined = 0; from !== undefined; from = table.forEachKey(from, KEYS_PER_STEP, add)) yield
    this.#fingerprints.push(table.fingerprint)
  }

  /** Whether it starts with exactly these tables, newest first. Retention may have deleted its older ones. */
  covers(tables: readonly (StoredKeyTable | undefined)[]): boolean {
    return (
      tables.length > 0 &&
      tables.every((table, i) => table !== undefined && this.#fingerprints[i]?.equals(table.fingerprint))
    )
  }

  lacks(key: HashedKey): boolean {
    return this.#filter.lacks(key.hash)
  }

  #crc(): number {
    return crc32OfAll(Buffer.concat(this.#fingerprints), crc32OfAll(this.#bits))
  }
}
