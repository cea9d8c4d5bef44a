import type { LogCursor } from '../../core/backend.js'
import type { From } from '../../core/types.js'
import { toEpochMs } from '../../core/validate.js'
import type { Segment } from '../../segments/model/segment.js'
import { type LogBounds, startOutOfRange, truncatedBefore } from './errors.js'
import type { ReadSide } from './read-side.js'

export interface StartLocation {
  index: number
  /** If true, the cursor moves along with the log's first index until it delivers its first chunk. */
  floating: boolean
  seek: TimeSeek | undefined
}

/** Resolves the `from` option. Throws `WAL_TRUNCATED` or `WAL_INDEX_OUT_OF_RANGE` if it is outside the log. */
export function startOf(
  from: From,
  { firstIndex, committedIndex, lastIndex }: Pick<LogBounds, 'firstIndex' | 'committedIndex' | 'lastIndex'>,
): StartLocation {
  if (from === 'start') return { index: firstIndex, floating: true, seek: undefined }
  // During a reset to a higher index, committedIndex is still below firstIndex.
  if (from === 'end') return { index: Math.max(firstIndex, committedIndex + 1), floating: false, seek: undefined }
  if (typeof from === 'object') {
    const timestamp = toEpochMs(from.timestamp)
    return { index: firstIndex, floating: true, seek: { timestamp, upTo: committedIndex } }
  }
  if (from >= 1 && from < firstIndex) throw truncatedBefore(from, firstIndex)
  if (Number.isSafeInteger(from) && from >= 1 && from <= lastIndex + 1)
    return { index: from, floating: false, seek: undefined }
  throw startOutOfRange(from, { firstIndex, lastIndex })
}

/** A search for `timestamp` (Unix milliseconds) among the entries up to index `upTo`. */
export interface TimeSeek {
  timestamp: number
  upTo: number
}

type OpenRange = (from: number, to: number) => LogCursor<Buffer>

/** Finds the lowest index with a timestamp at or after the target, skipping segments by their maximum timestamp. */
export async function findTime(
  { state, seekIndex }: ReadSide,
  seek: TimeSeek,
  open: OpenRange,
): Promise<number | undefined> {
  for (const segment of [...state.segments]) {
    if (segment.isEmpty || segment.firstIndex > seek.upTo || segment.end.maxTimestamp < seek.timestamp) continue
    // If the lookup fails, search from the start. That reports corruption only if it precedes the target.
    const from = await seekIndex.lowerBound(segment, seek.timestamp).catch(() => segment.firstIndex)
    const index = await findIn(segment, Math.max(from, state.firstIndex), seek, open)
    if (index !== undefined) return index
  }
  return undefined
}

async function findIn(
  segment: Segment,
  from: number,
  { timestamp, upTo }: TimeSeek,
  open: OpenRange,
): Promise<number | undefined> {
  const cursor = open(from, Math.min(segment.lastIndex, upTo))
  for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
    const hit = chunk.find(entry => entry.timestamp >= timestamp)
    if (hit === undefined) continue
    cursor.close()
    return hit.index
  }
  return undefined
}
