import { getU64, putU64 } from '../bytes/u64.js'
import {
  type Epoch,
  type HeaderOutcome,
  LATEST_VERSION,
  type Predecessor,
  type SegmentHeader,
} from '../record/format.js'
import { BLOCK_PAYLOAD_OFFSET, finishBlock, openBlock } from './block.js'

/** The segment header fills the first page of the file. */
export const SEGMENT_HEADER_BYTES = 4096
const SEGMENT_MAGIC = 'WALRUSSG'
const ENCODING_NAME_MAX_BYTES = 64

/*
 * Layout after the 32-byte block envelope (block.ts). Little endian; u64 unless noted.
 *
 *    32 log id (16)            48 segment id          56 first index          64 epoch counter
 *    72 epoch id (8)           80 epoch start index   88 format u32, flags u32
 *    96 encoding name (u32 length, then 64 bytes)    168 largest entry       176 largest batch
 *   184 salt (16)             200 created at f64     208 published end       216 published last index
 *   224 gap first index       232 gap last index
 *   240 predecessor: id       248 end offset         256 last index          264 CRC of last commit u32
 *   272 min timestamp f64     280 max timestamp f64   288 sealed at f64     296 last term
 *   304 predecessor: offset of its last epoch record
 *   312 epoch of the entry before the first index: counter   320 id (8)   328 start index (all zero for none)
 *
 * The producer snapshot has its size at 164 and its CRC at 268, u32 each.
 */
const AT = {
  logId: BLOCK_PAYLOAD_OFFSET,
  id: 48,
  firstIndex: 56,
  epochCounter: 64,
  epochId: 72,
  format: 88,
  flags: 92,
  encodingLength: 96,
  encoding: 100,
  producerBytes: 164,
  maxEntry: 168,
  maxBatch: 176,
  salt: 184,
  createdAt: 200,
  publishedEnd: 208,
  publishedLast: 216,
  gapFirst: 224,
  gapLast: 232,
  predecessor: 240,
  producerCrc: 268,
  epochOffset: 304,
  epochBefore: 312,
} as const

const FLAG_BEGINS = 1
const FLAG_GAP = 2
const FLAG_KEYS = 4
const FLAG_CONTINUATION = 8
/** Far above any real snapshot. Bounds the allocation for a forged header. */
const MAX_PRODUCER_BYTES = 16 << 20
const FORMAT_BINARY = 1

export function encodeSegmentHeader(header: SegmentHeader): Buffer {
  const block = Buffer.alloc(SEGMENT_HEADER_BYTES)
  putHeaderFields(block, header)
  finishBlock(block, SEGMENT_MAGIC, { version: header.version })
  return block
}

/** Compares two headers of either format. */
export function areSameHeaders(a: SegmentHeader, b: SegmentHeader): boolean {
  return encodeSegmentHeader(a).equals(encodeSegmentHeader(b))
}

/** Writes the header fields into a zeroed block. */
function putHeaderFields(block: Buffer, header: SegmentHeader): void {
  const name = Buffer.from(header.encoding, 'utf8')
  block.write(header.logId, AT.logId, 16, 'hex')
  putU64(block, AT.id, header.id)
  putU64(block, AT.firstIndex, header.firstIndex)
  putEpoch(block, AT.epochCounter, header.epoch)
  block.writeUInt32LE(FORMAT_BINARY, AT.format)
  block.writeUInt32LE(
    (header.begins ? FLAG_BEGINS : 0) |
      (header.gap === undefined ? 0 : FLAG_GAP) |
      (header.hasKeys ? FLAG_KEYS : 0) |
      (header.isContinuation ? FLAG_CONTINUATION : 0),
    AT.flags,
  )
  block.writeUInt32LE(header.producers?.bytes ?? 0, AT.producerBytes)
  block.writeUInt32LE(header.producers?.crc ?? 0, AT.producerCrc)
  block.writeUInt32LE(name.length, AT.encodingLength)
  name.copy(block, AT.encoding)
  putU64(block, AT.maxEntry, header.maxEntryBytes)
  putU64(block, AT.maxBatch, header.maxBatchBytes)
  block.write(header.salt, AT.salt, 16, 'hex')
  block.writeDoubleLE(header.createdAt, AT.createdAt)
  putU64(block, AT.publishedEnd, header.publishedEnd)
  putU64(block, AT.publishedLast, header.publishedLastIndex)
  putU64(block, AT.gapFirst, header.gap?.firstIndex ?? 0)
  putU64(block, AT.gapLast, header.gap?.lastIndex ?? 0)
  if (header.predecessor !== undefined) encodePredecessor(block, header.predecessor)
  if (header.epochBefore !== undefined) putEpoch(block, AT.epochBefore, header.epochBefore)
}

function encodePredecessor(block: Buffer, predecessor: Predecessor): void {
  const at = AT.predecessor
  putU64(block, at, predecessor.id)
  putU64(block, at + 8, predecessor.endOffset)
  putU64(block, at + 16, predecessor.lastIndex)
  block.writeUInt32LE(predecessor.commitCrc, at + 24)
  block.writeDoubleLE(predecessor.minTimestamp, at + 32)
  block.writeDoubleLE(predecessor.maxTimestamp, at + 40)
  block.writeDoubleLE(predecessor.sealedAt, at + 48)
  putU64(block, at + 56, predecessor.lastTerm)
  putU64(block, AT.epochOffset, predecessor.epochOffset)
}

export function decodeSegmentHeader(bytes: Buffer): HeaderOutcome {
  if (bytes.length < SEGMENT_HEADER_BYTES) return { kind: 'corrupt' }
  const block = bytes.subarray(0, SEGMENT_HEADER_BYTES)
  const state = openBlock(block, SEGMENT_MAGIC, LATEST_VERSION)
  if (state.kind === 'unsupported' || (state.kind === 'ok' && state.version !== LATEST_VERSION))
    return { kind: 'unsupported', version: state.version }
  if (state.kind !== 'ok' || block.readUInt32LE(AT.format) !== FORMAT_BINARY) return { kind: 'corrupt' }
  const header = getHeaderFields(block)
  const contentStart = SEGMENT_HEADER_BYTES + (header.producers?.bytes ?? 0)
  const isValid = hasSafeNumbers(header) && contentStart % SEGMENT_HEADER_BYTES === 0
  return isValid ? { kind: 'ok', header, contentStart } : { kind: 'corrupt' }
}

/** The inverse of `putHeaderFields()`. */
function getHeaderFields(block: Buffer): SegmentHeader {
  // This runs once per segment at startup, before the JIT can inline the checks in Buffer's read methods.
  const view = new DataView(block.buffer, block.byteOffset)
  const u64 = (at: number): number => Number(view.getBigUint64(at, true))
  const flags = view.getUint32(AT.flags, true)
  const begins = (flags & FLAG_BEGINS) !== 0
  const producerBytes = view.getUint32(AT.producerBytes, true)
  const nameBytes = Math.min(view.getUint32(AT.encodingLength, true), ENCODING_NAME_MAX_BYTES)
  return {
    version: LATEST_VERSION,
    logId: block.toString('hex', AT.logId, AT.logId + 16),
    id: u64(AT.id),
    firstIndex: u64(AT.firstIndex),
    epoch: getEpoch(block, AT.epochCounter),
    epochBefore: u64(AT.epochBefore) === 0 ? undefined : getEpoch(block, AT.epochBefore),
    format: 'binary',
    encoding: block.toString('utf8', AT.encoding, AT.encoding + nameBytes),
    maxEntryBytes: u64(AT.maxEntry),
    maxBatchBytes: u64(AT.maxBatch),
    salt: block.toString('hex', AT.salt, AT.salt + 16),
    createdAt: view.getFloat64(AT.createdAt, true),
    publishedEnd: u64(AT.publishedEnd),
    publishedLastIndex: u64(AT.publishedLast),
    begins,
    gap: (flags & FLAG_GAP) === 0 ? undefined : { firstIndex: u64(AT.gapFirst), lastIndex: u64(AT.gapLast) },
    predecessor: begins ? undefined : decodePredecessor(view, u64),
    producers: producerBytes === 0 ? undefined : { bytes: producerBytes, crc: view.getUint32(AT.producerCrc, true) },
    hasKeys: (flags & FLAG_KEYS) === 0 ? undefined : true,
    isContinuation: (flags & FLAG_CONTINUATION) === 0 ? undefined : true,
  }
}

function decodePredecessor(view: DataView, u64: (at: number) => number): Predecessor {
  const at = AT.predecessor
  return {
    id: u64(at),
    endOffset: u64(at + 8),
    lastIndex: u64(at + 16),
    commitCrc: view.getUint32(at + 24, true),
    minTimestamp: view.getFloat64(at + 32, true),
    maxTimestamp: view.getFloat64(at + 40, true),
    lastTerm: u64(at + 56),
    epochOffset: u64(AT.epochOffset),
    sealedAt: view.getFloat64(at + 48, true),
  }
}

/** Whether all u64 fields are safe integers and consistent with each other. */
export function hasSafeNumbers(header: SegmentHeader): boolean {
  const { predecessor, epoch, epochBefore, gap, producers } = header
  // Fields of an NDJSON header can have any JSON type.
  const safe = (value: number) => Number.isSafeInteger(value) && value >= 0
  if (!safe(header.id) || !safe(header.firstIndex) || !safe(epoch.counter) || !safe(epoch.startIndex)) return false
  if (!safe(header.publishedEnd) || !safe(header.publishedLastIndex)) return false
  if (!safe(header.maxEntryBytes) || !safe(header.maxBatchBytes)) return false
  if (epochBefore !== undefined && !(safe(epochBefore.counter) && safe(epochBefore.startIndex))) return false
  if (gap !== undefined && !(safe(gap.firstIndex) && gap.firstIndex <= gap.lastIndex)) return false
  if (gap !== undefined && gap.lastIndex !== header.firstIndex - 1) return false
  if (producers !== undefined && !(safe(producers?.bytes) && producers.bytes <= MAX_PRODUCER_BYTES)) return false
  if (producers !== undefined && producers.crc >>> 0 !== producers.crc) return false
  if (predecessor === undefined) return true
  if (!safe(predecessor.id) || !safe(predecessor.endOffset) || !safe(predecessor.lastIndex)) return false
  return (
    safe(predecessor.lastTerm) && safe(predecessor.epochOffset) && predecessor.commitCrc >>> 0 === predecessor.commitCrc
  )
}

/** Writes the 24 bytes of an epoch: counter, id (8), start index. */
export function putEpoch(bytes: Buffer, at: number, epoch: Epoch): void {
  putU64(bytes, at, epoch.counter)
  bytes.write(epoch.id, at + 8, 8, 'hex')
  putU64(bytes, at + 16, epoch.startIndex)
}

export function getEpoch(bytes: Buffer, at: number): Epoch {
  return { counter: getU64(bytes, at), id: bytes.toString('hex', at + 8, at + 16), startIndex: getU64(bytes, at + 16) }
}
