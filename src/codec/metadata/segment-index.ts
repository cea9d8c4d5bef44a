import { crc32OfAll } from '../bytes/crc32.js'
import { BLOCK_PAYLOAD_OFFSET, openBlock, sealBlock } from './block.js'

/*
 * The index of a sealed segment, a file of its own beside it: where its entries lie, so that nobody has to read the segment to find one.
 * It is a cache. The first block (block.ts draws its envelope) says which segment it is of, and what stands behind the block:
 *
 *   32  log id (16)        48  segment id u64      56  first index u64     64  salt of the segment (16)
 *   80  end u64            88  last index u64      96  CRC of the last commit u32                        100  number of sections u32
 *   104 sections, 32 bytes each:   0 kind u32    4 CRC u32 of its bytes    8 offset u64    16 length u64    24 parameter u64
 *
 *   kind 1, places     offset of the first entry and of every `parameter`-th behind it, u32 each, in units of the format's alignment
 *
 * Sections of other kinds are of a later version and are passed over.
 */
const INDEX_MAGIC = 'WALRUSIX'
export const INDEX_HEAD_BYTES = 4096
export const SECTION_OFFSETS = 1
const AT = {
  logId: BLOCK_PAYLOAD_OFFSET,
  segmentId: 48,
  firstIndex: 56,
  salt: 64,
  endOffset: 80,
  lastIndex: 88,
  commitCrc: 96,
  sections: 100,
  first: 104,
}
const SECTION_BYTES = 32
const MAX_SECTIONS = Math.floor((INDEX_HEAD_BYTES - AT.first) / SECTION_BYTES)

/** Which segment an index is of, as it was when the index was made. */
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

export interface IndexHead extends IndexedSegment {
  sections: IndexSection[]
}

/** Where every so many-th entry of a segment lies. */
export interface SparseIndex {
  /** How many entries apart they are. */
  stride: number
  /** Offsets, in units of the format's alignment. */
  slots: Int32Array
}

/** The bytes of an index. */
export function encodeIndex(segment: IndexedSegment, { stride, slots }: SparseIndex): Buffer {
  const section = Buffer.from(slots.buffer, slots.byteOffset, slots.byteLength)
  const bytes = Buffer.alloc(INDEX_HEAD_BYTES + section.length)
  const head = bytes.subarray(0, INDEX_HEAD_BYTES)
  bytes.set(section, INDEX_HEAD_BYTES)
  head.write(segment.logId, AT.logId, 16, 'hex')
  putU64(head, AT.segmentId, segment.segmentId)
  putU64(head, AT.firstIndex, segment.firstIndex)
  head.write(segment.salt, AT.salt, 16, 'hex')
  putU64(head, AT.endOffset, segment.endOffset)
  putU64(head, AT.lastIndex, segment.lastIndex)
  head.writeUInt32LE(segment.commitCrc, AT.commitCrc)
  head.writeUInt32LE(1, AT.sections)
  head.writeUInt32LE(SECTION_OFFSETS, AT.first)
  head.writeUInt32LE(crc32OfAll(section), AT.first + 4)
  putU64(head, AT.first + 8, INDEX_HEAD_BYTES)
  putU64(head, AT.first + 16, section.length)
  putU64(head, AT.first + 24, stride)
  sealBlock(head, INDEX_MAGIC)
  return bytes
}

/** What the first block of an index says; undefined when it is none, is damaged, or is of a version that is not known. */
export function decodeIndexHead(bytes: Buffer): IndexHead | undefined {
  if (bytes.length < INDEX_HEAD_BYTES) return undefined
  const head = bytes.subarray(0, INDEX_HEAD_BYTES)
  if (openBlock(head, INDEX_MAGIC).kind !== 'ok') return undefined
  const count = head.readUInt32LE(AT.sections)
  if (count > MAX_SECTIONS) return undefined
  return {
    logId: head.toString('hex', AT.logId, AT.logId + 16),
    segmentId: getU64(head, AT.segmentId),
    firstIndex: getU64(head, AT.firstIndex),
    salt: head.toString('hex', AT.salt, AT.salt + 16),
    endOffset: getU64(head, AT.endOffset),
    lastIndex: getU64(head, AT.lastIndex),
    commitCrc: head.readUInt32LE(AT.commitCrc),
    sections: Array.from({ length: count }, (_, i) => sectionAt(head, AT.first + i * SECTION_BYTES)),
  }
}

function sectionAt(head: Buffer, at: number): IndexSection {
  return {
    kind: head.readUInt32LE(at),
    crc: head.readUInt32LE(at + 4),
    offset: getU64(head, at + 8),
    length: getU64(head, at + 16),
    parameter: getU64(head, at + 24),
  }
}

function putU64(bytes: Buffer, at: number, value: number): void {
  bytes.writeBigUInt64LE(BigInt(value), at)
}

function getU64(bytes: Buffer, at: number): number {
  return Number(bytes.readBigUInt64LE(at))
}
