import { crc32OfAll } from '../../codec/bytes/crc32.js'
import { allocateMemory, type EntryPositions, POSITION_MASK, type Window } from '../../codec/bytes/memory.js'
import {
  decodeIndexHeader,
  decodeSeekPoints,
  encodeIndex,
  INDEX_HEADER_BYTES,
  type IndexContent,
  type IndexHeader,
  type IndexSection,
  SECTION_OFFSETS,
  SECTION_SEEK_POINTS,
  type SeekPoint,
  type SparseIndex,
} from '../../codec/metadata/segment-index.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import { sizes } from '../../common/tuning.js'
import { withClosingSync, writeFully } from '../../file-system/transfer.js'
import { tryGet } from '../../util/try-get.js'
import { indexName, NEW_INDEX_NAME } from '../model/name.js'
import type { Segment } from '../model/segment.js'
import { runWalk, runWalkSync, type Walk } from '../reading/window.js'
import { writeCache } from './cache-file.js'

/** Samples a complete offset table at intervals of about `intervalBytes`. */
export function toSparseIndex(segment: Segment, table: EntryPositions, intervalBytes: number): SparseIndex {
  const stride = entriesPerInterval(segment, intervalBytes)
  const slots = new Int32Array(Math.ceil(table.count / stride))
  for (let i = 0; i < slots.length; i++) slots[i] = table.slots[i * stride]! & POSITION_MASK
  return { stride, slots }
}

/** Keeps every nth offset, so that they are up to `intervalBytes` apart. */
export function coarsen(segment: Segment, { stride, slots }: SparseIndex, intervalBytes: number): SparseIndex {
  const step = Math.max(1, Math.floor(entriesPerInterval(segment, intervalBytes) / stride))
  const kept = new Int32Array(Math.ceil(slots.length / step))
  for (let i = 0; i < kept.length; i++) kept[i] = slots[i * step]!
  return { stride: stride * step, slots: kept }
}

/** Whether the segment should have an index file with sparse offsets. */
export function isIndexed({ sealed, end, contentStart }: Segment): boolean {
  return sealed && end.offset - contentStart > sizes.indexMinBytes
}

function entriesPerInterval(segment: Segment, intervalBytes: number): number {
  const entryBytes = (segment.end.offset - segment.contentStart) / Math.max(1, entryCount(segment))
  return Math.max(1, Math.floor(intervalBytes / entryBytes))
}

function entryCount({ lastIndex, firstIndex }: Segment | IndexHeader): number {
  return lastIndex - firstIndex + 1
}

export async function writeIndex(
  fs: FileSystem,
  directory: string,
  segment: Segment,
  content: IndexContent,
): Promise<void> {
  const { logId, id: segmentId, firstIndex, salt } = segment.header
  const { offset: endOffset, lastIndex, commitCrc } = segment.end
  const bytes = encodeIndex({ logId, segmentId, firstIndex, salt, endOffset, lastIndex, commitCrc }, content)
  await writeCache(fs, { path: indexName(segment.path), temporary: `${directory}/${NEW_INDEX_NAME}` }, file =>
    writeFully(file, bytes, 0),
  )
}

export type SectionReader<T> = (segment: Segment) => Walk<T | undefined>

/** Returns undefined on any error. The caller then scans the segment, which reports a persistent I/O problem. */
export async function readIndex<T>(fs: FileSystem, segment: Segment, read: SectionReader<T>): Promise<T | undefined> {
  try {
    const file = await fs.open(indexName(segment.path), 'read')
    return await runWalk(file, read(segment)).finally(() => file.close())
  } catch {
    return undefined
  }
}

export function readIndexSync<T>(fs: FileSystem, segment: Segment, read: SectionReader<T>): T | undefined {
  return tryGet(() => withClosingSync(fs.openSync(indexName(segment.path)), file => runWalkSync(file, read(segment))))
}

/** The offsets are only hints: readers check their bounds and verify each entry's checksum. */
export function* readSparseIndex(segment: Segment): Walk<SparseIndex | undefined> {
  const expectedBytes = 4 * Math.ceil(entryCount(segment) / entriesPerInterval(segment, sizes.indexIntervalBytes))
  const first = yield { offset: 0, length: INDEX_HEADER_BYTES + expectedBytes }
  const header = decodeMatchingHeader(first, segment)
  if (header === undefined || !coversSegment(header, segment)) return undefined
  const section = header.sections.find(({ kind }) => kind === SECTION_OFFSETS)
  if (section === undefined || section.length !== 4 * Math.ceil(entryCount(header) / section.parameter))
    return undefined
  const bytes = yield* readSection(first, section)
  if (bytes === undefined) return undefined
  const count = Math.ceil(entryCount(segment) / section.parameter)
  const copy = allocateMemory(4 * count)
  copy.bytes.set(bytes.subarray(0, 4 * count))
  return { stride: section.parameter, slots: copy.words.subarray(0, count) }
}

/** The points may cover more or less than the segment now contains. Each must be verified before it is used. */
export function* readSeekPoints(segment: Segment): Walk<SeekPoint[] | undefined> {
  const first = yield { offset: 0, length: INDEX_HEADER_BYTES }
  const section = decodeMatchingHeader(first, segment)?.sections.find(({ kind }) => kind === SECTION_SEEK_POINTS)
  if (section === undefined || section.length > segment.end.offset) return undefined
  const bytes = yield* readSection(first, section)
  return bytes && decodeSeekPoints(bytes)
}

function decodeMatchingHeader({ bytes, length }: Window, segment: Segment): IndexHeader | undefined {
  const header = decodeIndexHeader(bytes.subarray(0, length))
  const { logId, salt, id, firstIndex } = segment.header
  const matches =
    header?.logId === logId && header.salt === salt && header.segmentId === id && header.firstIndex === firstIndex
  return matches ? header : undefined
}

/** The index of a segment that was truncated later remains valid for the surviving entries. */
function coversSegment(header: IndexHeader, { end }: Segment): boolean {
  if (header.lastIndex < end.lastIndex || header.endOffset < end.offset) return false
  return header.endOffset > end.offset || header.commitCrc === end.commitCrc
}

/** Returns the verified bytes of a section. `first` is the start of the file and may already contain them. */
function* readSection(first: Window, { offset, length, crc }: IndexSection): Walk<Buffer | undefined> {
  if (offset < INDEX_HEADER_BYTES || !Number.isSafeInteger(offset + length)) return undefined
  const window = offset + length <= first.length ? first : yield { offset, length }
  const start = offset - window.start
  if (start + length > window.length) return undefined
  const bytes = window.bytes.subarray(start, start + length)
  return crc32OfAll(bytes) === crc ? bytes : undefined
}
