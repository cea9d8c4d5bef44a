import { crc32OfAll } from '../bytes/crc32.js'
import type { Memory } from '../bytes/memory.js'
import { readU64 } from '../bytes/u64.js'
import { type Epoch, type FormatName, LATEST_VERSION, type SegmentHeader } from '../record/format.js'
import { BLOCK_PAYLOAD_OFFSET, openBlock, sealBlock } from './block.js'
import { getHeaderFields, HEADER_FIELDS, putHeaderFields } from './segment-header.js'

/*
 * The inventory of a log: what the headers of its sealed segments say, one after the other, so that an opening has one file to read in
 * the place of thousands. It is a cache. The first block (block.ts draws its envelope) says whose it is, and what stands behind it:
 *
 *   32  log id (16)        48  number of segments u32       52  bytes for each of them u32       56  CRC u32 of all of them
 *
 * For each segment, by id:
 *
 *    0  bytes 32 to 335 of the block that a binary segment with this header begins with (segment-header.ts)
 *  304  offset of the first commit u32       308  version of the header u32
 */
const MAGIC = 'WALRUSIV'
const HEAD_BYTES = 4096
const AT = { logId: BLOCK_PAYLOAD_OFFSET, count: 48, recordBytes: 52, crc: 56 }
const FIELDS_BYTES = HEADER_FIELDS.end - HEADER_FIELDS.start
const VERSION_AT = FIELDS_BYTES + 4
const RECORD_BYTES = FIELDS_BYTES + 8
/** In a record. */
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

/** Writes the bytes of an inventory, segment by segment, so that whoever has thousands may do something else in between. */
export class HeaderCacheEncoder {
  readonly #bytes: Buffer
  readonly #block = Buffer.alloc(HEADER_FIELDS.end)
  #count = 0

  constructor(segments: number) {
    this.#bytes = Buffer.alloc(HEAD_BYTES + segments * RECORD_BYTES)
  }

  /** By rising ids, as many as were announced. */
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
    sealBlock(head, MAGIC)
    return this.#bytes
  }
}

/**
 * An inventory that is whole; what it says may still be of another time. Segments have their place in it, from 0 on. Most of what it
 * holds nobody ever asks for, so it is taken out when somebody does.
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

  /** Undefined where there is no inventory of this log, or one that is damaged or of a later version. */
  static open(memory: Memory, logId: string, format: FormatName): HeaderCache | undefined {
    const { bytes } = memory
    if (bytes.length <= HEAD_BYTES) return undefined
    const head = bytes.subarray(0, HEAD_BYTES)
    if (openBlock(head, MAGIC).kind !== 'ok' || head.toString('hex', AT.logId, AT.logId + 16) !== logId)
      return undefined
    const isOwn = head.readUInt32LE(AT.recordBytes) === RECORD_BYTES
    if (!isOwn || bytes.length !== HEAD_BYTES + head.readUInt32LE(AT.count) * RECORD_BYTES) return undefined
    if (crc32OfAll(bytes.subarray(HEAD_BYTES)) !== head.readUInt32LE(AT.crc)) return undefined
    return new HeaderCache(memory, format)
  }

  /** Whether that segment is there, with a header that this version understands. */
  has(place: number, id: number, firstIndex: number): boolean {
    if (place < 0 || place >= this.count) return false
    const version = this.#memory.words[wordAt(place, VERSION_AT)]!
    return this.idAt(place) === id && this.firstIndexAt(place) === firstIndex && version === LATEST_VERSION
  }

  epochAt(place: number): Pick<Epoch, 'counter' | 'id'> {
    const at = HEAD_BYTES + place * RECORD_BYTES + FIELD_AT.epochId
    const counter = readU64(this.#memory.words, wordAt(place, FIELD_AT.epochCounter))
    return { counter, id: this.#memory.bytes.toString('hex', at, at + 8) }
  }

  idAt(place: number): number {
    return readU64(this.#memory.words, wordAt(place, FIELD_AT.id))
  }

  firstIndexAt(place: number): number {
    return readU64(this.#memory.words, wordAt(place, FIELD_AT.firstIndex))
  }

  /** Where the content of a segment ends that is not the last one here, as the header behind it says. */
  endOffsetAt(place: number): number {
    return readU64(this.#memory.words, wordAt(place + 1, FIELD_AT.predecessorEnd))
  }

  /** As `endOffsetAt`, of its last index. */
  lastIndexAt(place: number): number {
    return readU64(this.#memory.words, wordAt(place + 1, FIELD_AT.predecessorLast))
  }

  contentStartAt(place: number): number {
    return this.#memory.words[wordAt(place, FIELDS_BYTES)]!
  }

  headerAt(place: number): SegmentHeader {
    return { ...getHeaderFields(this.#memory.bytes, HEAD_BYTES + place * RECORD_BYTES), format: this.#format }
  }
}

function wordAt(place: number, offset: number): number {
  return (HEAD_BYTES + place * RECORD_BYTES + offset) >> 2
}
