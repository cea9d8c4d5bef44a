import { crc32 } from '../../../src/codec/bytes/crc32.js'
import { indexSeed } from '../../../src/codec/bytes/u64.js'
import { finishBlock } from '../../../src/codec/metadata/block.js'
import { decodeSegmentHeader } from '../../../src/codec/metadata/segment-header.js'
import { segmentBinding } from '../../../src/codec/record/checksum.js'
import type { SegmentHeader } from '../../../src/codec/record/format.js'

const BLOCK = 4096
const COMMIT_MAGIC = 0x4d434c57
const COMMIT_HEADER_BYTES = 48

/** Recomputes the checksum of a modified metadata block. */
export function rechecksumBlock(bytes: Buffer, at: number): void {
  const block = bytes.subarray(at, at + BLOCK)
  finishBlock(block, block.toString('latin1', 0, 8), {
    version: block.readUInt32LE(8),
    compatible: block.readUInt32LE(12),
    incompatible: block.readUInt32LE(16),
  })
}

/** Recomputes the checksum of a modified NDJSON header line. */
export function rechecksumLine(line: string): string {
  const body = line.slice(0, line.lastIndexOf(',"crc":'))
  const bytes = Buffer.from(body)
  return `${body},"crc":${String(crc32(bytes, 0, bytes.length)).padEnd(10)}}`
}

/** Returns the offsets of the commit magic in a binary segment. */
export function commitsIn(bytes: Buffer): number[] {
  const found: number[] = []
  for (let at = BLOCK; at + COMMIT_HEADER_BYTES <= bytes.length; at += 8)
    if (bytes.readUInt32LE(at) === COMMIT_MAGIC) found.push(at)
  return found
}

export function headerOf(bytes: Buffer): SegmentHeader | undefined {
  const outcome = decodeSegmentHeader(bytes)
  return outcome.kind === 'ok' ? outcome.header : undefined
}

/** Recomputes the checksum of a modified commit header. */
export function rechecksumCommit(bytes: Buffer, at: number, header: SegmentHeader): void {
  bytes.writeUInt32LE(
    crc32(bytes, at + 8, at + COMMIT_HEADER_BYTES, indexSeed(at, segmentBinding(header))) >>> 0,
    at + 4,
  )
}
