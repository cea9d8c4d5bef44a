/**
 * The gzip members of a compressed segment; see docs/reference/format.md. As in BGZF (SAM specification, section 4.1),
 * each block is a member of its own that states its size, so that it can be read without the others.
 */
import { builtin } from '../../util/builtins.js'
import { crc32OfAll } from '../bytes/crc32.js'

export const MEMBER_HEADER_BYTES = 18
const MEMBER_TRAILER_BYTES = 8
/** The header of a data member, up to its size. Other members differ in the length of the extra field. */
const DATA_HEADER = '\x1f\x8b\x08\x04\0\0\0\0\0\xff\x06\0BC\x02\0'
const EXTRA_LENGTH_OFFSET = 10
const SUBFIELD_HEADER_BYTES = 4
const EMPTY_DEFLATE = '\x03\0'
/** An empty member has this size, plus that of its subfield's data. */
const EMPTY_MEMBER_BYTES = 32
const SUBFIELD_DATA_OFFSET = MEMBER_HEADER_BYTES + SUBFIELD_HEADER_BYTES
const TABLE_PART_BYTES = 1 << 15
const FOOTER_DATA_BYTES = 16
export const FOOTER_BYTES = EMPTY_MEMBER_BYTES + FOOTER_DATA_BYTES
/** Even if it grows, such a block fits in a member of 64 KiB. */
const MAX_BLOCK_BYTES = 1 << 15
/** Not zero, which would look like preallocated space and could pass for the end of the content. */
const CORRUPT_FILL = 0xff
/** zlib returns no output with an error, so `inflateStart` shortens its input in steps of this size. */
const SALVAGE_STEP_BYTES = 64

/** Where the blocks of a compressed segment are. */
export interface BlockTable {
  /** Size of the uncompressed segment. */
  size: number
  /** Uncompressed size of each block but the last. */
  blockBytes: number
  /** Offset of each block's member, followed by the end of the last one. */
  offsets: ArrayLike<number>
}

export interface Footer extends Omit<BlockTable, 'offsets'> {
  crc: number
  /** Size of the table members, which directly precede the footer. */
  tableBytes: number
}

/** Whether a file starts with the header of a binary or NDJSON segment. */
export function startsUncompressed(start: Buffer): boolean {
  return ['WALRUSSG', '{"kind":'].includes(start.toString('latin1', 0, 8))
}

export function startsCompressed(start: Buffer): boolean {
  return start[0] === 0x1f && start[1] === 0x8b
}

/** A compressed segment has an odd size, so most uncompressed ones can be recognized without a read. */
export function mayBeCompressedSize(fileBytes: number): boolean {
  return fileBytes % 2 === 1
}

export function encodeDataMember(block: Buffer, deflated: Buffer): Buffer {
  return encodeMember(Buffer.alloc(0), deflated, block)
}

/** Encodes the members that follow the data: padding if needed, the block table and the footer. */
export function encodeTable(memberSizes: readonly number[], size: number, blockBytes: number): Buffer {
  const table = Buffer.alloc(2 * memberSizes.length)
  for (const [i, bytes] of memberSizes.entries()) table.writeUInt16LE(bytes, 2 * i)
  const dataBytes = memberSizes.reduce((sum, bytes) => sum + bytes, 0)
  const members = mayBeCompressedSize(dataBytes) ? [] : [emptyMember('WP', Buffer.alloc(1))]
  for (let at = 0; at < table.length; at += TABLE_PART_BYTES)
    members.push(emptyMember('WT', table.subarray(at, at + TABLE_PART_BYTES)))
  const footer = footerData({ size, blockBytes }, table)
  return Buffer.concat([...members, emptyMember('WF', footer)])
}

function footerData({ size, blockBytes }: Omit<BlockTable, 'offsets'>, table: Buffer): Buffer {
  const data = Buffer.alloc(FOOTER_DATA_BYTES)
  data.writeBigUInt64LE(BigInt(size), 0)
  data.writeUInt32LE(blockBytes, 8)
  data.writeUInt32LE(crc32OfAll(data.subarray(0, 12), crc32OfAll(table)), 12)
  return data
}

function emptyMember(id: string, data: Buffer): Buffer {
  const subfield = Buffer.concat([Buffer.from(`${id}\0\0`), data])
  subfield.writeUInt16LE(data.length, 2)
  return encodeMember(subfield, Buffer.from(EMPTY_DEFLATE), Buffer.alloc(0))
}

function encodeMember(subfield: Buffer, deflated: Buffer, content: Buffer): Buffer {
  const member = Buffer.allocUnsafe(MEMBER_HEADER_BYTES + subfield.length + deflated.length + MEMBER_TRAILER_BYTES)
  member.write(DATA_HEADER, 'latin1')
  member.writeUInt16LE(6 + subfield.length, EXTRA_LENGTH_OFFSET)
  member.writeUInt16LE(member.length - 1, DATA_HEADER.length)
  member.set(subfield, MEMBER_HEADER_BYTES)
  member.set(deflated, MEMBER_HEADER_BYTES + subfield.length)
  member.writeUInt32LE(crc32OfAll(content), member.length - 8)
  member.writeUInt32LE(content.length, member.length - 4)
  return member
}

/** Decodes the last `FOOTER_BYTES` of a file. Only `decodeTable` verifies the values. */
export function decodeFooter(member: Buffer): Footer | undefined {
  if (member.length !== FOOTER_BYTES || member.toString('latin1', 18, 22) !== 'WF\x10\0') return undefined
  const size = Number(member.readBigUInt64LE(SUBFIELD_DATA_OFFSET))
  const blockBytes = member.readUInt32LE(SUBFIELD_DATA_OFFSET + 8)
  if (!isBlockSize(blockBytes) || !Number.isSafeInteger(size)) return undefined
  const bytes = 2 * Math.ceil(size / blockBytes)
  const tableBytes = bytes + EMPTY_MEMBER_BYTES * Math.ceil(bytes / TABLE_PART_BYTES)
  return { size, blockBytes, tableBytes, crc: member.readUInt32LE(SUBFIELD_DATA_OFFSET + 12) }
}

/** Returns undefined if the table members or the footer are corrupt. */
export function decodeTable(members: Buffer, footer: Footer): BlockTable | undefined {
  const parts: Buffer[] = []
  for (let at = 0; at < members.length; at += EMPTY_MEMBER_BYTES + TABLE_PART_BYTES) {
    const length = Math.min(TABLE_PART_BYTES, members.length - at - EMPTY_MEMBER_BYTES)
    parts.push(members.subarray(at + SUBFIELD_DATA_OFFSET, at + SUBFIELD_DATA_OFFSET + length))
  }
  const table = Buffer.concat(parts)
  if (footerData(footer, table).readUInt32LE(12) !== footer.crc) return undefined
  const offsets = new Float64Array(table.length / 2 + 1)
  for (let i = 1; i < offsets.length; i++) offsets[i] = offsets[i - 1]! + table.readUInt16LE(2 * i - 2)
  return { size: footer.size, blockBytes: footer.blockBytes, offsets }
}

export function isBlockSize(bytes: number): boolean {
  return bytes > 0 && bytes <= MAX_BLOCK_BYTES
}

/** The size of the data member that starts with `header`, or undefined if it is no such member. */
export function dataMemberBytes(header: Buffer): number | undefined {
  if (header.length < MEMBER_HEADER_BYTES || header.toString('latin1', 0, DATA_HEADER.length) !== DATA_HEADER)
    return undefined
  const bytes = header.readUInt16LE(DATA_HEADER.length) + 1
  return bytes > MEMBER_HEADER_BYTES + MEMBER_TRAILER_BYTES ? bytes : undefined
}

/**
 * Decompresses a data member to exactly `length` bytes, which are all 0xFF if it cannot be decoded. The member's CRC is
 * not checked: the segment's own checksums detect any change, and tell which entries it affects.
 */
export function inflateMember(member: Buffer, length: number): Buffer {
  const deflated = member.subarray(MEMBER_HEADER_BYTES, -MEMBER_TRAILER_BYTES)
  try {
    const block = builtin('zlib').inflateRawSync(deflated, outputOf(length))
    if (block.length === length) return block
  } catch (error) {
    if (!isInvalidData(error)) throw error
  }
  return Buffer.alloc(length, CORRUPT_FILL)
}

/** Decompresses the first bytes of a file, up to the end of the first block or to shortly before any corruption. */
export function inflateStart(start: Buffer): Buffer {
  const { inflateRawSync, constants } = builtin('zlib')
  const options = { finishFlush: constants.Z_SYNC_FLUSH, maxOutputLength: MAX_BLOCK_BYTES }
  for (let end = start.length; end > MEMBER_HEADER_BYTES; end -= SALVAGE_STEP_BYTES) {
    try {
      return inflateRawSync(start.subarray(MEMBER_HEADER_BYTES, end), options)
    } catch (error) {
      if (!isInvalidData(error)) throw error
    }
  }
  return Buffer.alloc(0)
}

/** Running out of memory, for example, says nothing about the data. */
function isInvalidData(error: unknown): boolean {
  return /^(Z_DATA_ERROR|Z_BUF_ERROR|ERR_BUFFER_TOO_LARGE)$/.test((error as { code?: string }).code ?? '')
}

/** Options that make zlib allocate one output buffer and stop if the input expands to more than `length` bytes. */
export function outputOf(length: number): { chunkSize: number; maxOutputLength: number } {
  return { chunkSize: length + 64, maxOutputLength: length }
}
