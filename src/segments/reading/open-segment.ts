import {
  type BlockTable,
  dataMemberBytes,
  decodeFooter,
  decodeTable,
  FOOTER_BYTES,
  isBlockSize,
  MEMBER_HEADER_BYTES,
  mayBeCompressedSize,
  startsCompressed,
  startsUncompressed,
} from '../../codec/compression/members.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import type { Segment } from '../model/segment.js'
import { CompressedFile } from './compressed-file.js'
import { runWalk, runWalkSync, type Walk } from './window.js'

/**
 * Opens a segment for reading. A compressed one is presented as the original file. A segment can be compressed at any
 * time after it is sealed, so only the opened file tells which form it has.
 *
 * `contentBytes` is a size that the segment is known to have at least. It usually saves reading the first bytes.
 */
export async function openSegment(fs: FileSystem, path: string, contentBytes = Infinity): Promise<File> {
  const file = await fs.open(path, 'read')
  try {
    return isUncompressedBySize(file, contentBytes) ? file : await decompressing(file)
  } catch (error) {
    file.closeSync()
    throw error
  }
}

/** Blocking form of `openSegment`. */
export function openSegmentSync(fs: FileSystem, path: string, contentBytes = Infinity): File {
  const file = fs.openSync(path)
  try {
    return isUncompressedBySize(file, contentBytes) ? file : decompressingSync(file)
  } catch (error) {
    file.closeSync()
    throw error
  }
}

export async function isCompressed(fs: FileSystem, { path, bytes }: Segment): Promise<boolean> {
  const file = await openSegment(fs, path, bytes)
  file.closeSync()
  return file instanceof CompressedFile
}

/** Wraps an open segment file if it is compressed. */
export function decompressing(file: File): Promise<File> {
  return runWalk(file, examine(file))
}

export function decompressingSync(file: File): File {
  return runWalkSync(file, examine(file))
}

/** A compressed file whose table was cut off can have an even size, but is then shorter than its content. */
function isUncompressedBySize(file: File, contentBytes: number): boolean {
  const size = sizeOf(file)
  return size >= contentBytes && !mayBeCompressedSize(size)
}

function sizeOf(file: File): number {
  return file.initialSize ?? file.sizeSync()
}

/** Either end identifies a compressed file, so that a corrupt first block does not hide the others from repair. */
function* examine(file: File): Walk<File> {
  const start = yield* read(0, MEMBER_HEADER_BYTES)
  if (startsUncompressed(start)) return file
  const hasSignature = startsCompressed(start)
  const fileBytes = sizeOf(file)
  const table = (yield* readTable(fileBytes)) ?? (hasSignature ? yield* rebuildTable(fileBytes) : undefined)
  return table === undefined ? file : new CompressedFile(file, fileBytes, table)
}

function* readTable(fileBytes: number): Walk<BlockTable | undefined> {
  const footerOffset = fileBytes - FOOTER_BYTES
  const footer = footerOffset > 0 ? decodeFooter(yield* read(footerOffset, FOOTER_BYTES)) : undefined
  if (footer === undefined || footer.tableBytes > footerOffset) return undefined
  const tableOffset = footerOffset - footer.tableBytes
  const table = decodeTable(yield* read(tableOffset, footer.tableBytes), footer)
  return table !== undefined && table.offsets[table.offsets.length - 1]! <= tableOffset ? table : undefined
}

/**
 * Follows the sizes in the members' headers. If one is corrupt or the file was cut short, the segment ends before the
 * offset that its successor records, which every reader reports as corruption.
 */
function* rebuildTable(fileBytes: number): Walk<BlockTable> {
  const offsets = [0]
  let size = 0
  let blockBytes: number | undefined
  // Only the last block can be shorter than the first.
  for (let offset = 0; size % (blockBytes ?? 1) === 0; offsets.push(offset)) {
    const bytes = dataMemberBytes(yield* read(offset, MEMBER_HEADER_BYTES))
    if (bytes === undefined || offset + bytes > fileBytes) break
    offset += bytes
    const trailer = yield* read(offset - 4, 4)
    const length = trailer.length === 4 ? trailer.readUInt32LE(0) : 0
    if (!isBlockSize(length) || length > (blockBytes ??= length)) break
    size += length
  }
  return { size, blockBytes: blockBytes ?? 1, offsets }
}

/** The result is valid until the next read. */
function* read(offset: number, length: number): Walk<Buffer> {
  const window = yield { offset, length }
  return window.bytes.subarray(0, window.length)
}
