import { crc32, NATIVE_MIN_BYTES } from '../bytes/crc32.js'
import { indexSeed, writeU64 } from '../bytes/u64.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'
import { type EntryFields, FLAG_IN_TRANSACTION, type SegmentHeader } from './format.js'

/** Fixed fields covered by the checksum: length, flags, reserved, timestamp and term. */
const HEAD_BYTES = 28
const TRANSACTION_ID_BYTES = 8
/** Aligns the timestamp, 12 bytes further on, to 8 bytes. */
const HEAD_AT = 4
const DATA_AT = HEAD_AT + HEAD_BYTES
const SCRATCH_BYTES = DATA_AT + TRANSACTION_ID_BYTES + NATIVE_MIN_BYTES

/** Uses the WebAssembly scratch buffer, so that the fields and a short payload are checksummed in one call. */
const buffer = wasmCodec?.heads.buffer ?? new ArrayBuffer(SCRATCH_BYTES)
const address = wasmCodec === undefined ? 0 : HEADS_AT
const bytes = Buffer.from(buffer as ArrayBuffer, address, SCRATCH_BYTES)
const words = new Int32Array(buffer, address, DATA_AT / 4)
const doubles = new Float64Array(buffer, address, DATA_AT / 8)

/**
 * Computes an entry's checksum from its fields. The result equals that of the binary layout, because checksums do not
 * depend on the format.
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

/** CRC seed of all entries of a log, derived from its id (32 hex digits). */
export function logSeed(logId: string): number {
  const id = Buffer.from(logId, 'hex')
  return crc32(id, 0, id.length)
}

/** CRC seed of all commits of a segment, derived from its salt and id. */
export function segmentBinding({ salt, id }: SegmentHeader): number {
  const bytes = Buffer.from(salt, 'hex')
  return indexSeed(id, crc32(bytes, 0, bytes.length))
}
