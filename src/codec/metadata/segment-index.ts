import { crc32OfAll } from '../bytes/crc32.js'
import { getU64, putU64 } from '../bytes/u64.js'
import { BLOCK_PAYLOAD_OFFSET, finishBlock, openBlock } from './block.js'

/*
 * The index file of a segment: a header block (see block.ts) followed by sections. It is a rebuildable cache.
 *
 *   32  log id (16)      48  segment id u64    56  first index u64        64  segment salt (16)
 *   80  end offset u64   88  last index u64    96  last commit CRC u32   100  section count u32
 *  104  sections, 32 bytes each:   0 kind u32   4 CRC u32   8 offset u64   16 length u64   24 parameter u64
 *
 *   kind 1, sparse offsets   u32 offset of every `parameter`-th entry, in units of the format's alignment
 *   kind 2, seek points      five f64 each: offset, index, previous commit's offset and CRC, maximum timestamp
 *
 * Readers skip sections of unknown kinds.
 */
const INDEX_MAGIC = 'WALRUSIX'
export const INDEX_HEADER_BYTES = 4096
export const SECTION_OFFSETS = 1
export const SECTION_SEEK_POINTS = 2
const AT = {
  logId: BLOCK_PAYLOAD_OFFSET,
  segmentId: 48,
  firstIndex: 56,
  salt: 64,
  endOffset: 80,
  lastIndex: 88,
  commitCrc: 96,
  sectionCount: 100,
  sections: 104,
}
const SECTION_BYTES = 32
const SEEK_POINT_BYTES = 40
const MAX_SECTIONS = Math.floor((INDEX_HEADER_BYTES - AT.sections) / SECTION_BYTES)

/** The identity of a segment, and its end when the index was written. */
export interface IndexedSegment {
  /** 32 hex digits. */
  logId: string
  segmentId: number
  firstIndex: number
  /** 32 hex digits. */
  salt: string
  endOffset: number
  lastIndex: number
  commitCrc: number
}

export interface IndexSection {
  kind: number
  crc: number
  offset: number
  length: number
  parameter: number
}

export interface IndexHeader extends IndexedSegment {
  sections: IndexSection[]
}

/** The offset of every `stride`-th entry of a segment, in units of the format's alignment. */
export interface SparseIndex {
  stride: number
  slots: Int32Array
}

/** A commit boundary at which a scan can start. */
export interface SeekPoint {
  readonly offset: number
  /** The first entry after the boundary. */
  readonly index: number
  /** Offset of the commit before the boundary. It distinguishes a large commit from missing points. */
  readonly previousOffset: number
  /** CRC of the commit before the boundary. The next commit repeats it. */
  readonly previousCrc: number
  /** Highest timestamp in the segment before the boundary. */
  readonly maxTimestamp: number
}

export interface IndexContent {
  /** Only sealed segments have one. */
  sparseIndex?: SparseIndex | undefined
  seekPoints: readonly SeekPoint[]
}

export function encodeIndex(segment: IndexedSegment, { sparseIndex, seekPoints }: IndexContent): Buffer {
  const sections = [{ kind: SECTION_SEEK_POINTS, parameter: 0, bytes: encodeSeekPoints(seekPoints) }]
  if (sparseIndex !== undefined) {
    const { stride, slots } = sparseIndex
    const bytes = Buffer.from(slots.buffer, slots.byteOffset, slots.byteLength)
    sections.unshift({ kind: SECTION_OFFSETS, parameter: stride, bytes })
  }
  const header = Buffer.alloc(INDEX_HEADER_BYTES)
  header.write(segment.logId, AT.logId, 16, 'hex')
  putU64(header, AT.segmentId, segment.segmentId)
  putU64(header, AT.firstIndex, segment.firstIndex)
  header.write(segment.salt, AT.salt, 16, 'hex')
  putU64(header, AT.endOffset, segment.endOffset)
  putU64(header, AT.lastIndex, segment.lastIndex)
  header.writeUInt32LE(segment.commitCrc, AT.commitCrc)
  header.writeUInt32LE(sections.length, AT.sectionCount)
  let offset = INDEX_HEADER_BYTES
  for (const [i, { kind, parameter, bytes }] of sections.entries()) {
    const at = AT.sections + i * SECTION_BYTES
    header.writeUInt32LE(kind, at)
    header.writeUInt32LE(crc32OfAll(bytes), at + 4)
    putU64(header, at + 8, offset)
    putU64(header, at + 16, bytes.length)
    putU64(header, at + 24, parameter)
    offset += bytes.length
  }
  finishBlock(header, INDEX_MAGIC)
  return Buffer.concat([header, ...sections.map(({ bytes }) => bytes)])
}

/** Returns undefined if the header is corrupt or has an unknown version. */
export function decodeIndexHeader(bytes: Buffer): IndexHeader | undefined {
  if (bytes.length < INDEX_HEADER_BYTES) return undefined
  const header = bytes.subarray(0, INDEX_HEADER_BYTES)
  if (openBlock(header, INDEX_MAGIC).kind !== 'ok') return undefined
  const count = header.readUInt32LE(AT.sectionCount)
  if (count > MAX_SECTIONS) return undefined
  return {
    logId: header.toString('hex', AT.logId, AT.logId + 16),
    segmentId: getU64(header, AT.segmentId),
    firstIndex: getU64(header, AT.firstIndex),
    salt: header.toString('hex', AT.salt, AT.salt + 16),
    endOffset: getU64(header, AT.endOffset),
    lastIndex: getU64(header, AT.lastIndex),
    commitCrc: header.readUInt32LE(AT.commitCrc),
    sections: Array.from({ length: count }, (_, i) => decodeSection(header, AT.sections + i * SECTION_BYTES)),
  }
}

function decodeSection(header: Buffer, at: number): IndexSection {
  return {
    kind: header.readUInt32LE(at),
    crc: header.readUInt32LE(at + 4),
    offset: getU64(header, at + 8),
    length: getU64(header, at + 16),
    parameter: getU64(header, at + 24),
  }
}

function encodeSeekPoints(points: readonly SeekPoint[]): Buffer {
  const fields = points.flatMap(point => [
    point.offset,
    point.index,
    point.previousOffset,
    point.previousCrc,
    point.maxTimestamp,
  ])
  return Buffer.from(Float64Array.from(fields).buffer)
}

export function decodeSeekPoints(bytes: Buffer): SeekPoint[] {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
  const points: SeekPoint[] = []
  for (let at = 0; at + SEEK_POINT_BYTES <= bytes.length; at += SEEK_POINT_BYTES) {
    points.push({
      offset: view.getFloat64(at, true),
      index: view.getFloat64(at + 8, true),
      previousOffset: view.getFloat64(at + 16, true),
      previousCrc: view.getFloat64(at + 24, true),
      maxTimestamp: view.getFloat64(at + 32, true),
    })
  }
  return points
}
