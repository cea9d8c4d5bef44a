import { crc32OfAll } from '../codec/bytes/crc32.js'

export type Compression = 'none' | 'zstd' | 'brotli'

/** What the first bytes of an archive's object say. */
export interface ObjectHeader {
  /** 32 hex digits. */
  logId: string
  /** 32 hex digits, random: the shipper that wrote it. */
  writerId: string
  /** As in its name; 0 for the archive's marker. */
  sequence: number
  /** The last epoch that its state knows: counter, and 16 hex digits. */
  epochCounter: number
  epochId: string
  /** Entries in the payload; the last one is below the first where there are none. */
  firstIndex: number
  lastIndex: number
  /** Milliseconds since the Unix epoch, by the writer's clock. */
  writtenAt: number
  compression: Compression
  /** Which key it is encrypted with; undefined: with none. */
  keyId: string | undefined
  /** Bytes of state and payload as they are stored. */
  storedStateBytes: number
  storedPayloadBytes: number
  /** And as they were before compression and encryption. */
  stateBytes: number
  payloadBytes: number
  /** SHA-256 over everything behind the header, 64 hex digits. */
  digest: string
}

/*
 * Little endian.
 *
 *     0 magic 'WALRUSAR'   8 version u32   12 flags u32 (1 encrypted)   16 log id (16)   32 writer id (16)
 *    48 sequence u64      56 epoch counter u64   64 epoch id (8)   72 first index u64   80 last index u64   88 written at f64
 *    96 compression u32 (0 none, 1 zstd, 2 brotli)   100 key id (u32 length, 64 bytes)
 *   168 stored bytes of the state u64, of the payload u64   184 bytes of the state u64, of the payload u64
 *   200 SHA-256 (32) over the bytes from 256 on   232 zeros   252 CRC-32 u32 over bytes 0..251
 *   256 state, then payload
 */
export const OBJECT_HEADER_BYTES = 256
/** What encryption binds the content to: everything that is known before there is any. */
export const BOUND_BYTES = 168
export const KEY_ID_MAX_BYTES = 64
const MAGIC = 'WALRUSAR'
const VERSION = 1
const FLAG_ENCRYPTED = 1
const AT = {
  version: 8,
  flags: 12,
  logId: 16,
  writerId: 32,
  sequence: 48,
  epochCounter: 56,
  epochId: 64,
  firstIndex: 72,
  lastIndex: 80,
  writtenAt: 88,
  compression: 96,
  keyIdLength: 100,
  keyId: 104,
  sizes: 168,
  digest: 200,
  crc: 252,
} as const
const COMPRESSIONS: readonly Compression[] = ['none', 'zstd', 'brotli']

export type HeaderReading =
  | { kind: 'ok'; header: ObjectHeader }
  /** Not an object of an archive, or only part of one. */
  | { kind: 'corrupt' }
  | { kind: 'unsupported'; version: number }

export function encodeObjectHeader(header: ObjectHeader): Buffer {
  const bytes = Buffer.alloc(OBJECT_HEADER_BYTES)
  const keyId = Buffer.from(header.keyId ?? '', 'utf8')
  bytes.write(MAGIC, 0, 'latin1')
  bytes.writeUInt32LE(VERSION, AT.version)
  bytes.writeUInt32LE(header.keyId === undefined ? 0 : FLAG_ENCRYPTED, AT.flags)
  bytes.write(header.logId, AT.logId, 16, 'hex')
  bytes.write(header.writerId, AT.writerId, 16, 'hex')
  putU64(bytes, AT.sequence, header.sequence)
  putU64(bytes, AT.epochCounter, header.epochCounter)
  bytes.write(header.epochId, AT.epochId, 8, 'hex')
  putU64(bytes, AT.firstIndex, header.firstIndex)
  putU64(bytes, AT.lastIndex, header.lastIndex)
  bytes.writeDoubleLE(header.writtenAt, AT.writtenAt)
  bytes.writeUInt32LE(COMPRESSIONS.indexOf(header.compression), AT.compression)
  bytes.writeUInt32LE(keyId.length, AT.keyIdLength)
  keyId.copy(bytes, AT.keyId, 0, KEY_ID_MAX_BYTES)
  const { storedStateBytes, storedPayloadBytes, stateBytes, payloadBytes } = header
  const sizes = [storedStateBytes, storedPayloadBytes, stateBytes, payloadBytes]
  sizes.forEach((size, i) => {
    putU64(bytes, AT.sizes + i * 8, size)
  })
  bytes.write(header.digest, AT.digest, 32, 'hex')
  bytes.writeUInt32LE(crc32OfAll(bytes.subarray(0, AT.crc)), AT.crc)
  return bytes
}

export function decodeObjectHeader(given: Uint8Array): HeaderReading {
  const bytes = Buffer.from(given.buffer, given.byteOffset, given.byteLength)
  if (bytes.length < OBJECT_HEADER_BYTES || bytes.toString('latin1', 0, 8) !== MAGIC) return { kind: 'corrupt' }
  if (bytes.readUInt32LE(AT.crc) !== crc32OfAll(bytes.subarray(0, AT.crc))) return { kind: 'corrupt' }
  const version = bytes.readUInt32LE(AT.version)
  const compression = COMPRESSIONS[bytes.readUInt32LE(AT.compression)]
  const flags = bytes.readUInt32LE(AT.flags)
  if (version > VERSION || compression === undefined || flags > FLAG_ENCRYPTED) return { kind: 'unsupported', version }
  const size = (i: number) => getU64(bytes, AT.sizes + i * 8)
  const keyIdBytes = Math.min(bytes.readUInt32LE(AT.keyIdLength), KEY_ID_MAX_BYTES)
  const header: ObjectHeader = {
    logId: bytes.toString('hex', AT.logId, AT.logId + 16),
    writerId: bytes.toString('hex', AT.writerId, AT.writerId + 16),
    sequence: getU64(bytes, AT.sequence),
    epochCounter: getU64(bytes, AT.epochCounter),
    epochId: bytes.toString('hex', AT.epochId, AT.epochId + 8),
    firstIndex: getU64(bytes, AT.firstIndex),
    lastIndex: getU64(bytes, AT.lastIndex),
    writtenAt: bytes.readDoubleLE(AT.writtenAt),
    compression,
    keyId: flags === FLAG_ENCRYPTED ? bytes.toString('utf8', AT.keyId, AT.keyId + keyIdBytes) : undefined,
    storedStateBytes: size(0),
    storedPayloadBytes: size(1),
    stateBytes: size(2),
    payloadBytes: size(3),
    digest: bytes.toString('hex', AT.digest, AT.digest + 32),
  }
  return { kind: 'ok', header }
}

/** How long the whole object is. */
export function objectBytes({ storedStateBytes, storedPayloadBytes }: ObjectHeader): number {
  return OBJECT_HEADER_BYTES + storedStateBytes + storedPayloadBytes
}

function putU64(bytes: Buffer, at: number, value: number): void {
  bytes.writeBigUInt64LE(BigInt(value), at)
}

function getU64(bytes: Buffer, at: number): number {
  return Number(bytes.readBigUInt64LE(at))
}
