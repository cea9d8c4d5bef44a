import type { CursorStart } from '../../common/backend/cursor.js'
import { toEpochMs } from '../../common/validate.js'
import { type LogBounds, startOutOfRange, truncatedBefore } from '../errors.js'

export interface StartLocation {
  index: number
  /** If true, the cursor moves along with the log's first index until its first chunk. See `ReadRange.isFloating`. */
  floating: boolean
  seek: TimeSeek | undefined
}

/** Resolves `from` for a log that ended at `end` at the call. Throws if an index is outside the log. */
export function startOf(from: CursorStart, log: LogBounds & { follower?: unknown }, end: number): StartLocation {
  const { firstIndex, lastIndex } = log
  if (from === 'end') return { index: end + 1, floating: false, seek: undefined }
  if (from === 'start' || typeof from === 'object') {
    const seek = from === 'start' ? undefined : { timestamp: toEpochMs(from.timestamp), upTo: end }
    return { index: Math.min(firstIndex, end + 1), floating: true, seek }
  }
  if (from >= 1 && from < firstIndex) throw truncatedBefore(from, firstIndex)
  // A follower may lag, so it waits for an index that it has not seen yet.
  const isReachable = from <= lastIndex + 1 || log.follower !== undefined
  if (Number.isSafeInteger(from) && from >= 1 && isReachable) return { index: from, floating: false, seek: undefined }
  throw startOutOfRange(from, log)
}

/** A search for `timestamp` (Unix milliseconds) among the entries up to index `upTo`. */
export interface TimeSeek {
  timestamp: number
  upTo: number
}
