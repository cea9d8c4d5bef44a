import type { LogCursor } from '../../core/backend.js'
import type { From } from '../../core/types.js'
import { millisecondsOf } from '../../core/validate.js'
import type { Segment } from '../../segments/model/segment.js'
import { beginsOutside, type Marks, truncatedBefore } from './errors.js'
import type { ReadableState } from './read-side.js'

/** Where a cursor begins. */
export interface StartLocation {
  /** First index to hand out, as of now. */
  index: number
  /** `'start'`: the log's first entry, also when that moves before the first read. */
  floating: boolean
  seek: TimeSought | undefined
}

/** Where a cursor begins that is asked for `from` now. Throws WAL_TRUNCATED or WAL_INDEX_OUT_OF_RANGE where it cannot. */
export function startOf(
  from: From,
  { firstIndex, committedIndex, lastIndex }: Pick<Marks, 'firstIndex' | 'committedIndex' | 'lastIndex'>,
): StartLocation {
  if (from === 'start') return { index: firstIndex, floating: true, seek: undefined }
  // While a reset is under way that goes on further up, what is committed ends below the first index.
  if (from === 'end') return { index: Math.max(firstIndex, committedIndex + 1), floating: false, seek: undefined }
  if (typeof from === 'object') {
    const timestamp = millisecondsOf(from.timestamp)
    return { index: firstIndex, floating: true, seek: { timestamp, upTo: committedIndex } }
  }
  if (from >= 1 && from < firstIndex) throw truncatedBefore(from, firstIndex)
  if (Number.isSafeInteger(from) && from >= 1 && from <= lastIndex + 1)
    return { index: from, floating: false, seek: undefined }
  throw beginsOutside(from, { firstIndex, lastIndex })
}

/** A time to start from, in milliseconds since the Unix epoch, and the last index that is looked at. */
export interface TimeSought {
  timestamp: number
  upTo: number
}

/** Opens a reader of the entries from one index up to another. */
type OpenWithin = (from: number, to: number) => LogCursor<Buffer>

/** The lowest index whose timestamp is not below the one asked for: segments say their range, so only one is read through. */
export async function findTime(
  { segments, firstIndex }: ReadableState,
  sought: TimeSought,
  open: OpenWithin,
): Promise<number | undefined> {
  for (const segment of segments) {
    if (segment.isEmpty || segment.firstIndex > sought.upTo || segment.end.maxTimestamp < sought.timestamp) continue
    const index = await findIn(segment, Math.max(segment.firstIndex, firstIndex), sought, open)
    if (index !== undefined) return index
  }
  return undefined
}

async function findIn(
  segment: Segment,
  from: number,
  { timestamp, upTo }: TimeSought,
  open: OpenWithin,
): Promise<number | undefined> {
  const walk = open(from, Math.min(segment.lastIndex, upTo))
  for (let chunk = await walk.next(); chunk !== undefined; chunk = await walk.next()) {
    const hit = chunk.find(entry => entry.timestamp >= timestamp)
    if (hit === undefined) continue
    walk.close()
    return hit.index
  }
  return undefined
}
