import { crc32, NATIVE_MIN_BYTES } from '../bytes/crc32.js'
import { indexSeed, writeU64 } from '../bytes/u64.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'
import { type EntryFields, FLAG_IN_TRANSACTION, type SegmentHeader } from './format.js'

/** The part of a binary entry that its checksum covers before the data: length, flags, zero, timestamp, term, transaction id. */
const HEAD_BYTES = 28
const TRANSACTION_ID_BYTES = 8
/** Puts the timestamp, 12 bytes behind, where a double can stand. */
const HEAD_AT = 4
const DATA_AT = HEAD_AT + HEAD_BYTES
const ROOM_BYTES = DATA_AT + TRANSACTION_ID_BYTES + NATIVE_MIN_BYTES

/** In the kernel's scratch, of which nothing outlives a call, so that short data are checked there together with what stands before them. */
const buffer = wasmCodec?.heads.buffer ?? new ArrayBuffer(ROOM_BYTES)
const address = wasmCodec === undefined ? 0 : HEADS_AT
const bytes = Buffer.from(buffer as ArrayBuffer, address, ROOM_BYTES)
const words = new Int32Array(buffer, address, DATA_AT / 4)
const doubles = new Float64Array(buffer, address, DATA_AT / 8)

/**
 * The checksum of an entry that does not lie in memory as the binary format lays it out: the same number as there, because an
 * entry keeps its checksum in whatever format it is stored.
 */
export function entryChecksum(logSeed: number, fields: EntryFields, payload: Uint8Array): number {
  words[1] = payload.length
  words[2] = fields.flags
  words[3] = 0
  doubles[2] = fields.timestamp
  writeU64(words, 6, fields.term)
  const inTransaction = (fields.flags & FLAG_IN_TRANSACTION) !== 0
  if (inTransaction) bytes.write(fields.transactionId!, DATA_AT, TRANSACTION_ID_BYTES, 'hex')
  const dataAt = inTransaction ? DATA_AT + TRANSACTION_ID_BYTES : DATA_AT
  if (wasmCodec !== undefined && payload.length <= NATIVE_MIN_BYTES) {
    bytes.set(payload, dataAt)
    const length = dataAt - HEAD_AT + payload.length
    return wasmCodec.indexedCrc(address + HEAD_AT, length, logSeed, fields.index) >>> 0
  }
  const head = crc32(bytes, HEAD_AT, dataAt, indexSeed(fields.index, logSeed))
  return payload.length === 0 ? head : crc32(payload, 0, payload.length, head)
}

/** What the checksum of every entry of a log begins with: its id, 32 hex digits. */
export function logSeed(logId: string): number {
  const id = Buffer.from(logId, 'hex')
  return crc32(id, 0, id.length)
}

/** What the checksum of every commit of a segment begins with: the file's salt and the segment's id. */
export function segmentBinding({ salt, id }: SegmentHeader): number {
  const bytes = Buffer.from(salt, 'hex')
  return indexSeed(id, crc32(bytes, 0, bytes.length))
}
