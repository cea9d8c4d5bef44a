import { BufferView } from '../../codec/bytes/buffers.js'
import { crc32OfAll } from '../../codec/bytes/crc32.js'
import { entryChecksum } from '../../codec/record/checksum.js'
import { ATTRIBUTE_FLAGS, type EntryFields, FLAG_ENDS_BATCH, FLAG_IN_TRANSACTION } from '../../codec/record/format.js'
import { unpackAttributes } from '../../codec/record/stored-payload.js'
import { createEntry } from '../../common/entry.js'
import { WalError } from '../../common/errors.js'
import type { CompleteEntry } from '../../common/keys.js'
import { isCount } from '../../util/shape.js'

/*
 * A frame is the payload of one JetStream message. Integers are little-endian and unaligned.
 *
 *    0  u32  magic "WALF"
 *    4  u8   version
 *    5  u8   kind: 1 entries, 2 control record
 *    6  u16  position in an atomic batch of messages * 2, plus 1 if more messages follow
 *    8  8 B  epoch id              (control record: writer id)
 *   16  f64  LogEnd.offset
 *   24  f64  first index           (control record: last sequence of the previous record)
 *   32  u32  number of entries     (control record: number of non-empty messages)
 *   36  u32  revision of the latest control record, modulo 2^32
 *   40  f64  LogEnd.maxTimestamp
 *   48  f64  LogEnd.lastTerm
 *   56  u32  CRC-32 of the body
 *   60  u32  CRC-32 of the header. For entries it is XORed with the log's seed, so frames of another log are invalid.
 *   64       body: entries, or a part of the control record's JSON
 *
 * An entry has the flags, checksum and payload of the binary format (docs/reference/format.md):
 *
 *   | length u32 | flags u32 | checksum u32 | timestamp f64 | term f64 | transaction id 8 B, if flagged | payload |
 */
export const FRAME_HEADER_BYTES = 64
const ENTRY_BYTES = 28
const TRANSACTION_ID_BYTES = 8
const MAGIC = 0x464c4157
const VERSION = 1

export const KIND_ENTRIES = 1
export const KIND_CONTROL = 2

/** Approximately what the server stores per message in addition to the frame and the subject. */
export const MESSAGE_OVERHEAD_BYTES = 100

/** The end of the log after some message. */
export interface LogEnd {
  readonly nextIndex: number
  readonly lastTerm: number
  /** No entry so far has a later timestamp. */
  readonly maxTimestamp: number
  /** The size of all frames of entries so far, including MESSAGE_OVERHEAD_BYTES and the subject per message. */
  readonly offset: number
}

interface FrameHeader extends Omit<LogEnd, 'nextIndex'> {
  kind: number
  part: number
  hasMore: boolean
  epochId: string
  firstIndex: number
  count: number
  revision: number
}

export function frameEntryBytes(payload: Uint8Array, inTransaction: boolean): number {
  return ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0) + payload.length
}

/** Serializes one frame into a growing buffer. The header is written last. */
export class FrameWriter {
  length = FRAME_HEADER_BYTES
  count = 0
  maxTimestamp = -Infinity
  lastTerm = 0
  #bytes: Buffer
  readonly #logSeed: number

  constructor(capacity: number, logSeed: number) {
    this.#logSeed = logSeed
    this.#bytes = Buffer.allocUnsafeSlow(capacity)
  }

  addEntry(fields: EntryFields, payload: Uint8Array): void {
    const { term, timestamp, transactionId } = fields
    const start = this.#reserve(frameEntryBytes(payload, transactionId !== undefined))
    const payloadStart = this.length - payload.length
    const bytes = this.#bytes
    bytes.writeUInt32LE(payload.length, start)
    bytes.writeUInt32LE(fields.flags, start + 4)
    bytes.writeUInt32LE(entryChecksum(this.#logSeed, fields, payload), start + 8)
    bytes.writeDoubleLE(timestamp, start + 12)
    bytes.writeDoubleLE(term, start + 20)
    if (transactionId !== undefined) bytes.write(transactionId, start + ENTRY_BYTES, TRANSACTION_ID_BYTES, 'hex')
    bytes.set(payload, payloadStart)
    this.count++
    this.lastTerm = term
    this.maxTimestamp = Math.max(this.maxTimestamp, timestamp)
  }

  addBytes(data: Uint8Array): void {
    const start = this.#reserve(data.length)
    this.#bytes.set(data, start)
  }

  /** Writes the header and returns a view of the complete frame. */
  seal(header: FrameHeader): Buffer {
    const bytes = this.#bytes.subarray(0, this.length)
    bytes.writeUInt32LE(MAGIC, 0)
    bytes[4] = VERSION
    bytes[5] = header.kind
    bytes.writeUInt16LE(header.part * 2 + Number(header.hasMore), 6)
    bytes.write(header.epochId, 8, 8, 'hex')
    bytes.writeDoubleLE(header.offset, 16)
    bytes.writeDoubleLE(header.firstIndex, 24)
    bytes.writeUInt32LE(header.count, 32)
    bytes.writeUInt32LE(header.revision >>> 0, 36)
    bytes.writeDoubleLE(header.maxTimestamp, 40)
    bytes.writeDoubleLE(header.lastTerm, 48)
    bytes.writeUInt32LE(crc32OfAll(bytes.subarray(FRAME_HEADER_BYTES)), 56)
    bytes.writeUInt32LE((crc32OfAll(bytes.subarray(0, 60)) ^ this.#logSeed) >>> 0, 60)
    return bytes
  }

  #reserve(length: number): number {
    const start = this.length
    this.length += length
    if (this.length > this.#bytes.length) {
      const grown = Buffer.allocUnsafeSlow(Math.max(this.length, 2 * this.#bytes.length))
      grown.set(this.#bytes.subarray(0, start))
      this.#bytes = grown
    }
    return start
  }
}

/** A verified frame. */
export class Frame implements FrameHeader {
  /** The stream sequence of its message. */
  readonly seq: number
  readonly kind: number
  readonly part: number
  readonly hasMore: boolean
  readonly epochId: string
  readonly offset: number
  readonly firstIndex: number
  readonly lastIndex: number
  readonly count: number
  readonly revision: number
  readonly maxTimestamp: number
  readonly lastTerm: number
  readonly #bytes: Buffer
  // Per-entry reads use these, because Buffer's read methods and its `buffer` getter are slower.
  readonly #view: DataView
  readonly #buffer: ArrayBufferLike
  /** The offset of each entry and the end of the last, computed on first use. Ends with 0 if an entry does not fit. */
  #offsets: Uint32Array | undefined

  constructor(seq: number, bytes: Buffer) {
    this.seq = seq
    this.#bytes = bytes
    this.#buffer = bytes.buffer
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
    this.kind = bytes[5]!
    this.part = bytes.readUInt16LE(6) >> 1
    this.hasMore = (bytes[6]! & 1) === 1
    this.epochId = bytes.toString('hex', 8, 16)
    this.offset = bytes.readDoubleLE(16)
    this.firstIndex = bytes.readDoubleLE(24)
    this.count = bytes.readUInt32LE(32)
    this.lastIndex = this.firstIndex + this.count - 1
    this.revision = bytes.readUInt32LE(36)
    this.maxTimestamp = bytes.readDoubleLE(40)
    this.lastTerm = bytes.readDoubleLE(48)
  }

  get isControl(): boolean {
    return this.kind === KIND_CONTROL
  }

  get length(): number {
    return this.#bytes.length
  }

  /** The size of the buffer that the frame keeps alive. For a small commit, this is many times its length. */
  get retainedBytes(): number {
    return this.#buffer.byteLength
  }

  get body(): Buffer {
    return this.#bytes.subarray(FRAME_HEADER_BYTES)
  }

  /** The offset after the subject of this message, because a frame does not record whether `offset` includes one. */
  get startOffset(): number {
    return this.offset - this.length - MESSAGE_OVERHEAD_BYTES
  }

  get end(): LogEnd {
    const { lastTerm, maxTimestamp, offset } = this
    return { nextIndex: this.firstIndex + this.count, lastTerm, maxTimestamp, offset }
  }

  /** Whether the header's numbers are in range and the entries fill the body exactly. */
  isValid(): boolean {
    const { count, length } = this
    if (![this.offset, this.firstIndex, this.firstIndex + count, this.lastTerm].every(isCount) || count === 0)
      return false
    // A record's count bounds the reads for its parts. Padding precedes them.
    if (this.isControl) return this.hasMore || count <= this.part + 1
    return this.kind === KIND_ENTRIES && count * ENTRY_BYTES <= length && this.#offsetTable()[count] === length
  }

  timestampOf(index: number): number {
    return this.#view.getFloat64(this.#entryOffset(index) + 12, true)
  }

  endsBatch(index: number): boolean {
    return (this.#view.getUint32(this.#entryOffset(index) + 4, true) & FLAG_ENDS_BATCH) !== 0
  }

  bytesOf(index: number): number {
    const slot = index - this.firstIndex
    const offsets = this.#offsetTable()
    return offsets[slot + 1]! - offsets[slot]!
  }

  /** The entry's data is a view of the message. */
  entry(index: number): CompleteEntry<Buffer> {
    const view = this.#view
    const offset = this.#entryOffset(index)
    const flags = view.getUint32(offset + 4, true)
    const inTransaction = (flags & FLAG_IN_TRANSACTION) !== 0
    const start = offset + ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0)
    const term = view.getFloat64(offset + 20, true)
    const timestamp = view.getFloat64(offset + 12, true)
    const data = new BufferView(this.#buffer, view.byteOffset + start, view.getUint32(offset, true))
    const checksum = view.getUint32(offset + 8, true)
    const entry = createEntry(index, term, timestamp, data, checksum)
    if (inTransaction) entry.transactionId = this.#bytes.toString('hex', offset + ENTRY_BYTES, start)
    if ((flags & ATTRIBUTE_FLAGS) !== 0) unpackAttributes(entry, flags)
    return entry as CompleteEntry<Buffer>
  }

  #entryOffset(index: number): number {
    return this.#offsetTable()[index - this.firstIndex]!
  }

  #offsetTable(): Uint32Array {
    if (this.#offsets !== undefined) return this.#offsets
    const offsets = new Uint32Array(this.count + 1)
    const view = this.#view
    let offset = FRAME_HEADER_BYTES
    for (let slot = 0; slot <= this.count && offset <= this.length; slot++) {
      offsets[slot] = offset
      if (offset + ENTRY_BYTES > this.length) break
      const inTransaction = (view.getUint32(offset + 4, true) & FLAG_IN_TRANSACTION) !== 0
      offset += ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0) + view.getUint32(offset, true)
    }
    this.#offsets = offsets
    return offsets
  }
}

/** Whether the bytes may be a frame, intact or not: they have its magic number, or the checksum of its body. */
export function resemblesFrame(data: Uint8Array): boolean {
  const bytes = Buffer.from(data.buffer, data.byteOffset, data.byteLength)
  if (bytes.length >= 4 && bytes.readUInt32LE(0) === MAGIC) return true
  return bytes.length > FRAME_HEADER_BYTES && hasIntactBody(bytes)
}

function hasIntactBody(bytes: Buffer): boolean {
  return crc32OfAll(bytes.subarray(FRAME_HEADER_BYTES)) === bytes.readUInt32LE(56)
}

/** Returns undefined if the message is not an intact frame of this log. The frame keeps a reference to `data`. */
export function parseFrame({ seq, data }: { seq: number; data: Uint8Array }, logSeed: number): Frame | undefined {
  const bytes = Buffer.from(data.buffer, data.byteOffset, data.byteLength)
  if (bytes.length < FRAME_HEADER_BYTES || bytes.readUInt32LE(0) !== MAGIC) return undefined
  const seed = bytes[5] === KIND_CONTROL ? 0 : logSeed
  if ((crc32OfAll(bytes.subarray(0, 60)) ^ seed) >>> 0 !== bytes.readUInt32LE(60)) return undefined
  if (bytes[4] !== VERSION) {
    const message = `JetStream message ${seq} has the unsupported frame version ${bytes[4]}. Upgrade walrus-wal.`
    throw new WalError('WAL_UNSUPPORTED_VERSION', message)
  }
  const frame = hasIntactBody(bytes) ? new Frame(seq, bytes) : undefined
  return frame?.isValid() ? frame : undefined
}
