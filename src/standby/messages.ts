import type { SegmentHeader } from '../codec/record/format.js'
import { frame, KIND } from './frame.js'

/*
 * Bodies of the messages that carry the log. Little endian.
 *
 *   segment    0 generation u32   4 flags u32   8 id u64   16 first index u64   24 the header's bytes, as they stand in the file
 *   data       0 generation u32   4 flags u32   8 segment id u64   16 offset u64   24 last index u64 (0: not told)   32 bytes of the file
 *   ack        0 generation u32   4 zero u32    8 last index u64
 *   live       0 generation u32
 */
const SEGMENT_HEAD_BYTES = 24
const DATA_HEAD_BYTES = 32

/** These bytes are on the writer's stable storage, and stay as they are. */
const FLAG_SETTLED = 1

/** Bytes of a file that travel in one message, at most. */
export const DATA_MAX_BYTES = 1 << 20
/** The longest message there is. */
export const FRAME_MAX_BYTES = DATA_MAX_BYTES + (64 << 10)

export interface SegmentMessage {
  generation: number
  id: number
  firstIndex: number
  header: Buffer
}

export interface DataMessage {
  generation: number
  isSettled: boolean
  segmentId: number
  offset: number
  /** Last index that is whole with these bytes; 0 where nobody has looked. */
  lastIndex: number
  bytes: Buffer
}

export function segmentFrame(generation: number, { id, firstIndex }: SegmentHeader, header: Uint8Array): Buffer {
  const head = Buffer.alloc(SEGMENT_HEAD_BYTES)
  head.writeUInt32LE(generation, 0)
  head.writeBigUInt64LE(BigInt(id), 8)
  head.writeBigUInt64LE(BigInt(firstIndex), 16)
  return frame(KIND.segment, head, header)
}

export function readSegment(body: Buffer): SegmentMessage {
  return {
    generation: body.readUInt32LE(0),
    id: Number(body.readBigUInt64LE(8)),
    firstIndex: Number(body.readBigUInt64LE(16)),
    header: body.subarray(SEGMENT_HEAD_BYTES),
  }
}

export function dataFrame(
  { generation, isSettled, segmentId, offset, lastIndex }: Omit<DataMessage, 'bytes'>,
  ...bytes: readonly Uint8Array[]
): Buffer {
  const head = Buffer.alloc(DATA_HEAD_BYTES)
  head.writeUInt32LE(generation, 0)
  head.writeUInt32LE(isSettled ? FLAG_SETTLED : 0, 4)
  head.writeBigUInt64LE(BigInt(segmentId), 8)
  head.writeBigUInt64LE(BigInt(offset), 16)
  head.writeBigUInt64LE(BigInt(lastIndex), 24)
  return frame(KIND.data, head, ...bytes)
}

export function readData(body: Buffer): DataMessage {
  return {
    generation: body.readUInt32LE(0),
    isSettled: (body.readUInt32LE(4) & FLAG_SETTLED) !== 0,
    segmentId: Number(body.readBigUInt64LE(8)),
    offset: Number(body.readBigUInt64LE(16)),
    lastIndex: Number(body.readBigUInt64LE(24)),
    bytes: body.subarray(DATA_HEAD_BYTES),
  }
}

export function ackFrame(generation: number, lastIndex: number): Buffer {
  const body = Buffer.alloc(16)
  body.writeUInt32LE(generation, 0)
  body.writeBigUInt64LE(BigInt(lastIndex), 8)
  return frame(KIND.ack, body)
}

export function readAck(body: Buffer): { generation: number; lastIndex: number } {
  return { generation: body.readUInt32LE(0), lastIndex: Number(body.readBigUInt64LE(8)) }
}

export function liveFrame(generation: number): Buffer {
  const body = Buffer.alloc(4)
  body.writeUInt32LE(generation, 0)
  return frame(KIND.live, body)
}
