import { BufferView } from '../codec/bytes/buffers.js'
import { crc32OfAll } from '../codec/bytes/crc32.js'
import { entryChecksum } from '../codec/record/checksum.js'
import { type EntryFields, FLAG_ENDS_BATCH, FLAG_HAS_HEADERS, FLAG_IN_TRANSACTION } from '../codec/record/format.js'
import { takeHeaders } from '../codec/record/stored-payload.js'
import type { Entry } from '../core/types.js'

/*
 * A frame is what one message of a log on a cluster holds: a commit, or what the log is from now on (a control). Little endian, not aligned.
 *
 *   0       4         5      6       8          16              24            32      36           40               48          56         60        64
 *   | magic | version | kind | flags | epoch id | epoch counter | first index | count | body bytes | greatest time  | last term | body CRC | head CRC |
 *   | u32   | u8      | u8   | u16   | 8        | f64           | f64         | u32   | u32        | before it, f64 | f64       | u32      | u32      |
 *
 * The CRC of the head is combined (xor) with the seed of the log's id, 0 for a control: no log reads the entries of another that had its name.
 * First index and count of a control: the next index and 0, so that in any frame the next entry has the sum of the two.
 * Its body are the entries, or the text of a JSON object. An entry:
 *
 *   0        4       8          12          20     28
 *   | length | flags | checksum | timestamp | term | transaction id | payload |
 *   | u32    | u32   | u32      | f64       | f64  | 8, if flag 2   | length  |
 *
 * Flags, checksum and payload are those of the binary format (docs/reference/format.md).
 */
export const FRAME_HEAD_BYTES = 64
const ENTRY_BYTES = 28
const TRANSACTION_ID_BYTES = 8
const MAGIC = 0x464c4157
const VERSION = 1

export const KIND_ENTRIES = 1
export const KIND_CONTROL = 2
/** The batch that ends this frame goes on in the next message. */
export const FRAME_FLAG_GOES_ON = 1

/** What the first bytes of a frame say. */
export interface FrameHead {
  kind: number
  flags: number
  /** 16 hex digits. */
  epochId: string
  epochCounter: number
  firstIndex: number
  count: number
  /** The greatest timestamp of the log in front of this frame; -Infinity where there is none. */
  maxBefore: number
  /** Term of the last entry up to the end of this frame; 0 where there is none. */
  lastTerm: number
}

/** Bytes that an entry takes in a frame. */
export function frameEntryBytes(payload: Uint8Array, inTransaction: boolean): number {
  return ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0) + payload.length
}

/** Memory in which a frame is laid out, head last. */
export class FrameWriter {
  #bytes: Buffer
  #end = FRAME_HEAD_BYTES
  readonly #logSeed: number

  /** `logSeed`: of the log whose entries it takes; a control says itself which log it is of, and has 0. */
  constructor(capacity: number, logSeed = 0) {
    this.#logSeed = logSeed
    this.#bytes = Buffer.allocUnsafeSlow(capacity)
  }

  get length(): number {
    return this.#end
  }

  add(fields: EntryFields, payload: Uint8Array): void {
    const inTransaction = fields.transactionId !== undefined
    const at = this.#reserve(frameEntryBytes(payload, inTransaction))
    const bytes = this.#bytes
    bytes.writeUInt32LE(payload.length, at)
    bytes.writeUInt32LE(fields.flags, at + 4)
    bytes.writeUInt32LE(entryChecksum(this.#logSeed, fields, payload), at + 8)
    bytes.writeDoubleLE(fields.timestamp, at + 12)
    bytes.writeDoubleLE(fields.term, at + 20)
    if (inTransaction) bytes.write(fields.transactionId!, at + ENTRY_BYTES, TRANSACTION_ID_BYTES, 'hex')
    bytes.set(payload, at + ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0))
  }

  addText(text: string): void {
    const at = this.#reserve(Buffer.byteLength(text))
    this.#bytes.write(text, at)
  }

  /** The whole frame: a view of this memory, which must not be written to any more. */
  seal(head: FrameHead): Buffer {
    const bytes = this.#bytes.subarray(0, this.#end)
    bytes.writeUInt32LE(MAGIC, 0)
    bytes[4] = VERSION
    bytes[5] = head.kind
    bytes.writeUInt16LE(head.flags, 6)
    bytes.write(head.epochId, 8, 8, 'hex')
    bytes.writeDoubleLE(head.epochCounter, 16)
    bytes.writeDoubleLE(head.firstIndex, 24)
    bytes.writeUInt32LE(head.count, 32)
    bytes.writeUInt32LE(this.#end - FRAME_HEAD_BYTES, 36)
    bytes.writeDoubleLE(head.maxBefore, 40)
    bytes.writeDoubleLE(head.lastTerm, 48)
    bytes.writeUInt32LE(crc32OfAll(bytes.subarray(FRAME_HEAD_BYTES)), 56)
    bytes.writeUInt32LE((crc32OfAll(bytes.subarray(0, 60)) ^ this.#logSeed) >>> 0, 60)
    return bytes
  }

  #reserve(length: number): number {
    const at = this.#end
    this.#end += length
    if (this.#end > this.#bytes.length) {
      const grown = Buffer.allocUnsafeSlow(Math.max(this.#end, 2 * this.#bytes.length))
      grown.set(this.#bytes.subarray(0, at))
      this.#bytes = grown
    }
    return at
  }
}

/** A frame that was read and is whole. */
export class Frame implements FrameHead {
  /** Sequence of its message in the stream. */
  readonly seq: number
  readonly kind: number
  readonly flags: number
  readonly epochId: string
  readonly epochCounter: number
  readonly firstIndex: number
  readonly count: number
  readonly maxBefore: number
  readonly lastTerm: number
  readonly #bytes: Buffer
  /** Where each entry begins, once somebody has asked for one. */
  #offsets: Uint32Array | undefined
  #end = Number.POSITIVE_INFINITY

  constructor(seq: number, bytes: Buffer) {
    this.seq = seq
    this.#bytes = bytes
    this.kind = bytes[5]!
    this.flags = bytes.readUInt16LE(6)
    this.epochId = bytes.toString('hex', 8, 16)
    this.epochCounter = bytes.readDoubleLE(16)
    this.firstIndex = bytes.readDoubleLE(24)
    this.count = bytes.readUInt32LE(32)
    this.maxBefore = bytes.readDoubleLE(40)
    this.lastTerm = bytes.readDoubleLE(48)
  }

  /** Of the last entry that counts. */
  get lastIndex(): number {
    return Math.min(this.#end, this.firstIndex + this.count - 1)
  }

  /** The same without the entries above an index, which the log has lost. */
  upTo(index: number): Frame {
    if (index >= this.lastIndex) return this
    const clipped = new Frame(this.seq, this.#bytes)
    clipped.#end = index
    return clipped
  }

  get isControl(): boolean {
    return this.kind === KIND_CONTROL
  }

  /** Bytes of the message. */
  get length(): number {
    return this.#bytes.length
  }

  get text(): string {
    return this.#bytes.toString('utf8', FRAME_HEAD_BYTES)
  }

  timestampOf(index: number): number {
    return this.#bytes.readDoubleLE(this.#at(index) + 12)
  }

  termOf(index: number): number {
    return this.#bytes.readDoubleLE(this.#at(index) + 20)
  }

  endsBatch(index: number): boolean {
    return (this.#bytes.readUInt32LE(this.#at(index) + 4) & FLAG_ENDS_BATCH) !== 0
  }

  /** Bytes that the entry takes. */
  bytesOf(index: number): number {
    const slot = index - this.firstIndex
    const offsets = this.#offsetTable()
    return (slot + 1 < this.count ? offsets[slot + 1]! : this.#bytes.length) - offsets[slot]!
  }

  /** The entry, its data a view of the message. Throws WAL_CORRUPT where its headers are none. */
  entry(index: number): Entry<Buffer> {
    const bytes = this.#bytes
    const at = this.#at(index)
    const flags = bytes.readUInt32LE(at + 4)
    const inTransaction = (flags & FLAG_IN_TRANSACTION) !== 0
    const start = at + ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0)
    const entry: Entry<Buffer> = {
      index,
      term: bytes.readDoubleLE(at + 20),
      timestamp: bytes.readDoubleLE(at + 12),
      data: new BufferView(bytes.buffer, bytes.byteOffset + start, bytes.readUInt32LE(at)),
      checksum: bytes.readUInt32LE(at + 8),
    }
    if (inTransaction) entry.transactionId = bytes.toString('hex', at + ENTRY_BYTES, start)
    if ((flags & FLAG_HAS_HEADERS) !== 0) takeHeaders(entry)
    return entry
  }

  #at(index: number): number {
    return this.#offsetTable()[index - this.firstIndex]!
  }

  #offsetTable(): Uint32Array {
    if (this.#offsets !== undefined) return this.#offsets
    const offsets = new Uint32Array(this.count)
    const bytes = this.#bytes
    let at = FRAME_HEAD_BYTES
    for (let slot = 0; slot < offsets.length; slot++) {
      offsets[slot] = at
      const inTransaction = (bytes[at + 4]! & FLAG_IN_TRANSACTION) !== 0
      at += ENTRY_BYTES + (inTransaction ? TRANSACTION_ID_BYTES : 0) + bytes.readUInt32LE(at)
    }
    this.#offsets = offsets
    return offsets
  }
}

/** The frame that a message holds; undefined where it is none, not whole, or entries of another log. `bytes` is kept and must not change. */
export function readFrame(seq: number, bytes: Uint8Array, logSeed: number): Frame | undefined {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  if (buffer.length < FRAME_HEAD_BYTES || buffer.readUInt32LE(0) !== MAGIC) return undefined
  const seed = buffer[5] === KIND_CONTROL ? 0 : logSeed
  if ((crc32OfAll(buffer.subarray(0, 60)) ^ seed) >>> 0 !== buffer.readUInt32LE(60)) return undefined
  const body = buffer.subarray(FRAME_HEAD_BYTES)
  if (body.length !== buffer.readUInt32LE(36) || crc32OfAll(body) !== buffer.readUInt32LE(56)) return undefined
  return new Frame(seq, buffer)
}

/** Version of the layout that a message's head names; undefined where it is no frame. */
export function frameVersion(bytes: Uint8Array): number | undefined {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return buffer.length >= FRAME_HEAD_BYTES && buffer.readUInt32LE(0) === MAGIC ? buffer[4] : undefined
}
export const FRAME_VERSION = VERSION
