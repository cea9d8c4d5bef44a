import { ENDS_BATCH, POSITION_MASK } from '../../codec/bytes/memory.js'
import type { EntrySlice } from '../../codec/record/format.js'
import type { ChunkRoom } from '../../common/backend/cursor.js'
import { sizes } from '../../common/tuning.js'
import { bisect } from '../../util/arrays.js'
import type { EntryBlock } from './tail-cache.js'

/** A reader's chunk limits. Undefined selects the default. */
export interface SliceLimits {
  readonly maxBytes: number | undefined
  readonly maxEntries: number | undefined
  /** The size at which a chunk ends if it can do so without splitting a batch. */
  readonly targetBytes?: number
}

/** The slots of a block that a chunk may use: `from` inclusive, `available` exclusive. */
export interface SliceRange extends SliceLimits {
  readonly from: number
  readonly available: number
}

/** The entries of a block that make up the next chunk. */
export function sliceOf(block: EntryBlock, range: SliceRange): EntrySlice {
  return { from: range.from, to: sliceEnd(block, range), firstIndex: block.firstIndex + range.from }
}

/**
 * Chooses the end of the next chunk. Chunks are small, so that a minor GC frees their entries, and end at a batch
 * boundary. A batch is split only if it exceeds the reader's limits.
 */
function sliceEnd(block: EntryBlock, range: SliceRange): number {
  const { from, available } = range
  const maxBytes = range.maxBytes ?? sizes.chunkBytes
  const targetBytes = Math.min(maxBytes, range.targetBytes ?? sizes.targetChunkBytes)
  const maxEntries = range.maxEntries ?? Infinity
  const { slots, count } = block.found
  const start = slots[from]! & POSITION_MASK
  const near = lastBelow(block, start + targetBytes, { from, to: Math.min(available, from + maxEntries) })
  let batchEnd = near
  while (batchEnd > from && (slots[batchEnd - 1]! & ENDS_BATCH) === 0) batchEnd--
  for (let to = near + 1; to <= available; to++) {
    const bytes = (to < count ? slots[to]! & POSITION_MASK : block.window.length) - start
    const exceedsLimit = to - from > maxEntries || bytes > maxBytes
    if (batchEnd > from && (exceedsLimit || bytes > targetBytes)) return batchEnd
    if (exceedsLimit) return Math.max(from + 1, to - 1)
    if ((slots[to - 1]! & ENDS_BATCH) !== 0) batchEnd = to
  }
  return available
}

/** The stored size of the slots from `from` up to but excluding `to`. */
export function bytesBetween({ window, found, endPosition }: EntryBlock, from: number, to: number): number {
  const end = to < found.count ? found.slots[to]! & POSITION_MASK : (endPosition ?? window.length)
  return end - (found.slots[from]! & POSITION_MASK)
}

/** The slot after the last whole batch that fits into `room`, or `from` if none does. */
export function endWithin(block: EntryBlock, { from, available }: SliceRange, room: ChunkRoom): number {
  const limit = Math.min(available, from + room.entries)
  let to = bisect(from + 1, limit + 1, slot => bytesBetween(block, from, slot) > room.bytes) - 1
  while (to > from && (block.found.slots[to - 1]! & ENDS_BATCH) === 0) to--
  return to
}

/** The last slot in [from, to] that starts at or before window position `end`. */
function lastBelow({ window, found }: EntryBlock, end: number, { from, to }: { from: number; to: number }): number {
  if (to === found.count && window.length <= end) return to
  return bisect(from + 1, Math.min(to + 1, found.count), slot => (found.slots[slot]! & POSITION_MASK) > end) - 1
}
