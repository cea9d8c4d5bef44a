import type { LogCursor } from '../../common/backend/cursor.js'
import type { TimeSeek } from '../../engine/reading/seek.js'
import type { ReadSide } from './read-side.js'

type OpenRange = (from: number, to: number) => LogCursor<unknown>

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
    // The tail may have been truncated during the lookup.
    if (from > state.lastIndex) continue
    const start = Math.max(from, state.firstIndex)
    if (start > segment.lastIndex) continue
    const cursor = open(start, Math.min(segment.lastIndex, seek.upTo))
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
      const hit = chunk.find(entry => entry.timestamp >= seek.timestamp)
      if (hit === undefined) continue
      cursor.close()
      return hit.index
    }
  }
  return undefined
}
