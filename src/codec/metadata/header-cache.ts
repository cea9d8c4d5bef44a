import { crc32OfAll } from '../bytes/crc32.js'
import type { Memory } from '../bytes/memory.js'
import { readU64 } from '../bytes/u64.js'
import { type Epoch, type FormatName, LATEST_VERSION, type SegmentHeader } from '../record/format.js'
import { BLOCK_PAYLOAD_OFFSET, finishBlock, openBlock } from './block.js'
import { getHeaderFields, HEADER_FIELDS, putHeaderFields } from './segment-header.js'

/*
 * The header cache holds the headers of all sealed segments, so that startup reads one file instead of thousands.
 * It starts with a block (block.ts):
 *
 *   32  log id (16)        48  number of segments u32       52  record size u32       56  CRC u32 of the records
 *
 * One record per segment follows, in id order:
 *
 *    0  bytes 32 to 335 of the binary header block (segment-header.ts)
 *  304  offset of the first commit u32       308  version of the header u32
 */
const MAGIC = 'WALRUSIV'
const HEAD_BYTES = 4096
const AT = { logId: BLOCK_PAYLOAD_OFFSET, count: 48, recordBytes: 52, crc: 56 }
const FIELDS_BYTES = HEADER_FIELDS.end - HEADER_FIELDS.start
const VERSION_AT = FIELDS_BYTES + 4
const RECORD_BYTES = FIELDS_BYTES + 8
/** Offsets within a record. */
const FIELD_AT = {
  id: HEADER_FIELDS.id - HEADER_FIELDS.start,
  firstIndex: HEADER_FIELDS.firstIndex - HEADER_FIELDS.start,
  epochCounter: HEADER_FIELDS.epochCounter - HEADER_FIELDS.start,
  epochId: HEADER_FIELDS.epochId - HEADER_FIELDS.start,
  predecessorEnd: HEADER_FIELDS.predecessor + 8 - HEADER_FIELDS.start,
  predecessorLast: HEADER_FIELDS.predecessor + 16 - HEADER_FIELDS.start,
}

export interface HeaderCacheItem {
  header: SegmentHeader
  /** Offset of the segment's first commit. */
  contentStart: number
}

/** Builds the header cache incrementally, so that the caller can yield to the event loop between segments. */
export class HeaderCacheEncoder {
  readonly #bytes: Buffer
  readonly #block = Buffer.alloc(HEADER_FIELDS.end)
  #count = 0

  constructor(segments: number) {
    this.#bytes = Buffer.alloc(HEAD_BYTES + segments * RECORD_BYTES)
  }

  /** Call once per segment, in ascending id order. */
  add({ header, contentStart }: HeaderCacheItem): void {
    const at = HEAD_BYTES + this.#count++ * RECORD_BYTES
    putHeaderFields(this.#block.fill(0), header)
    this.#block.copy(this.#bytes, at, HEADER_FIELDS.start)
    this.#bytes.writeUInt32LE(contentStart, at + FIELDS_BYTES)
    this.#bytes.writeUInt32LE(header.version, at + VERSION_AT)
  }

  end(logId: string): Buffer {
    const head = this.#bytes.subarray(0, HEAD_BYTES)
    head.write(logId, AT.logId, 16, 'hex')
    head.writeUInt32LE(this.#count, AT.count)
    head.writeUInt32LE(RECORD_BYTES, AT.recordBytes)
    head.writeUInt32LE(crc32OfAll(this.#bytes.subarray(HEAD_BYTES)), AT.crc)
    finishBlock(head, MAGIC)
    return this.#bytes
  }
}

/**
 * A header cache with a valid checksum. It may still be stale. Segments are addressed by slot, starting at 0, and
 * fields are decoded on demand because most are never read.
 */
export class HeaderCache {
  readonly count: number
  readonly #memory: Memory
  readonly #format: FormatName

  private constructor(memory: Memory, format: FormatName) {
    this.#memory = memory
    this.#format = format
    this.count = (memory.bytes.length - HEAD_BYTES) / RECORD_BYTES
  }

  /** Returns undefined if the bytes are corrupt, belong to another log or have a newer version. */
  static open(memory: Memory, logId: string, format: FormatName): HeaderCache | undefined {
    const { bytes } = memory
    if (bytes.length <= HEAD_BYTES) return undefined
    const head = bytes.subarray(0, HEAD_BYTES)
    if (openBlock(head, MAGIC).kind !== 'ok' || head.toString('hex', AT.logId, AT.logId + 16) !== logId)
      return undefined
    const hasKnownLayout = head.readUInt32LE(AT.recordBytes) === RECORD_BYTES
    if (!hasKnownLayout || bytes.length !== HEAD_BYTES + head.readUInt32LE(AT.count) * RECORD_BYTES) return undefined
    if (crc32OfAll(bytes.subarray(HEAD_BYTES)) !== head.readUInt32LE(AT.crc)) return undefined
    return new HeaderCache(memory, format)
  }

  /** Whether `slot` holds this segment, in a supported version. */
  has(slot: number, id: number, firstIndex: number): boolean {
    if (slot < 0 || slot >= this.count) return false
    const version = this.#memory.words[wordAt(slot, VERSION_AT)]!
    return this.idAt(slot) === id && this.firstIndexAt(slot) === firstIndex && version === LATEST_VERSION
  }

  epochAt(slot: number): Pick<Epoch, 'counter' | 'id'> {
    const at = HEAD_BYTES + slot * RECORD_BYTES + FIELD_AT.epochId
    const counter = readU64(this.#memory.words, wordAt(slot, FIELD_AT.epochCounter))
    return { counter, id: this.#memory.bytes.toString('hex', at, at + 8) }
  }

  idAt(slot: number): number {
    return readU64(this.#memory.words, wordAt(slot, FIELD_AT.id))
  }

  firstIndexAt(slot: number): number {
    return readU64(this.#memory.words, wordAt(slot, FIELD_AT.firstIndex))
  }

  /** Read from the successor's header, so not available for the last slot. */
  endOffsetAt(slot: number): number {
    return readU64(this.#memory.words, wordAt(slot + 1, FIELD_AT.predecessorEnd))
  }

  /** Like `endOffsetAt`, not available for the last slot. */
  lastIndexAt(slot: number): number {
    return readU64(this.#memory.words, wordAt(slot + 1, FIELD_AT.predecessorLast))
  }

  contentStartAt(slot: number): number {
    return this.#memory.words[wordAt(slot, FIELDS_BYTES)]!
  }

  headerAt(slot: number): SegmentHeader {
    const block = this.#memory.bytes.subarray(HEAD_BYTES + slot * RECORD_BYTES - HEADER_FIELDS.start)
    return { ...getHeaderFields(block), format: this.#format }
  }
}

function wordAt(slot: number, offset: number): number {
  return (HEAD_BYTES + slot * RECORD_BYTES + offset) >> 2
}
