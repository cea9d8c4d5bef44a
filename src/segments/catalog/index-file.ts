import { crc32OfAll } from '../../codec/bytes/crc32.js'
import { allocateMemory, type EntryPositions, POSITION_MASK, type Window } from '../../codec/bytes/memory.js'
import {
  decodeIndexHead,
  encodeIndex,
  INDEX_HEAD_BYTES,
  type IndexHead,
  type IndexSection,
  SECTION_OFFSETS,
  type SparseIndex,
} from '../../codec/metadata/segment-index.js'
import { sizes } from '../../core/tuning.js'
import type { FileSystem } from '../../file-system/types.js'
import { indexName, NEW_INDEX_NAME } from '../model/name.js'
import type { Segment } from '../model/segment.js'
import type { Walk } from '../reading/window.js'
import { writeCache } from './cache-file.js'

/** Samples a segment's full offset table into a sparse index, with about `apartBytes` between samples. */
export function sparseIndexOf(segment: Segment, table: EntryPositions, apartBytes: number): SparseIndex {
  const stride = strideFor(segment, apartBytes)
  const slots = new Int32Array(Math.ceil(table.count / stride))
  for (let i = 0; i < slots.length; i++) slots[i] = table.slots[i * stride]! & POSITION_MASK
  return { stride, slots }
}

/** True if the segment is sealed and large enough to need an index file. */
export function isIndexed({ sealed, end, contentStart }: Segment): boolean {
  return sealed && end.offset - contentStart > sizes.indexMinBytes
}

/** The average number of entries in `apartBytes` bytes, at least 1. */
function strideFor(segment: Segment, apartBytes: number): number {
  const entryBytes = (segment.end.offset - segment.contentStart) / Math.max(1, entryCount(segment))
  return Math.max(1, Math.floor(apartBytes / entryBytes))
}

function entryCount({ lastIndex, firstIndex }: Segment): number {
  return lastIndex - firstIndex + 1
}

export async function writeIndex(
  fs: FileSystem,
  directory: string,
  segment: Segment,
  index: SparseIndex,
): Promise<void> {
  const { header, end } = segment
  const { logId, id: segmentId, firstIndex, salt } = header
  const { offset: endOffset, lastIndex, commitCrc } = end
  const bytes = encodeIndex({ logId, segmentId, firstIndex, salt, endOffset, lastIndex, commitCrc }, index)
  await writeCache(fs, { path: indexName(segment.path), temporary: `${directory}/${NEW_INDEX_NAME}` }, bytes)
}

/**
 * Reads a segment's index file. Returns undefined if it is corrupt, incomplete or belongs to another segment. The
 * offsets are only hints: readers check their bounds and verify each entry's checksum.
 */
export function* readIndex(segment: Segment): Walk<SparseIndex | undefined> {
  const guess = 4 * Math.ceil(entryCount(segment) / strideFor(segment, sizes.indexApartBytes))
  const first = yield { offset: 0, length: INDEX_HEAD_BYTES + guess }
  const head = decodeIndexHead(first.bytes.subarray(0, first.length))
  if (head === undefined || !matchesSegment(head, segment)) return undefined
  const section = head.sections.find(({ kind }) => kind === SECTION_OFFSETS)
  if (section === undefined || !isValidSection(head, section)) return undefined
  const isLoaded = section.offset + section.length <= first.length
  const window = isLoaded ? first : yield { offset: section.offset, length: section.length }
  const bytes = sectionBytes(window, section)
  if (bytes === undefined || crc32OfAll(bytes) !== section.crc) return undefined
  const count = Math.ceil(entryCount(segment) / section.parameter)
  const own = allocateMemory(4 * count)
  own.bytes.set(bytes.subarray(0, 4 * count))
  return { stride: section.parameter, slots: own.words.subarray(0, count) }
}

/** After a tail truncation the index covers more than the segment, and remains valid for the surviving entries. */
function matchesSegment(head: IndexHead, { header, end }: Segment): boolean {
  const isSame =
    head.logId === header.logId &&
    head.salt === header.salt &&
    head.segmentId === header.id &&
    head.firstIndex === header.firstIndex
  if (!isSame || head.lastIndex < end.lastIndex || head.endOffset < end.offset) return false
  return head.endOffset > end.offset || head.commitCrc === end.commitCrc
}

function isValidSection({ lastIndex, firstIndex }: IndexHead, { offset, length, parameter }: IndexSection): boolean {
  if (![lastIndex, offset, length, parameter].every(Number.isSafeInteger) || parameter < 1) return false
  return offset >= INDEX_HEAD_BYTES && length === 4 * Math.ceil((lastIndex - firstIndex + 1) / parameter)
}

function sectionBytes({ bytes, start, length }: Window, section: IndexSection): Uint8Array | undefined {
  const from = section.offset - start
  return from + section.length <= length ? bytes.subarray(from, from + section.length) : undefined
}
