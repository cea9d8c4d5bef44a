import type { SnapshotMetadata } from '../../common/backend/snapshot-medium.js'
import { divergenceAt, entryIdAt, type LogHistory, parsePosition } from '../../common/position.js'

/** What a log, or a copy of it, contains. */
export interface LogExtent extends LogHistory {
  readonly firstIndex: number
  readonly lastIndex: number
}

/**
 * - `'fits'`: the log has every entry after the snapshot.
 * - `'passed'`: the log has deleted entries after the snapshot.
 * - `'diverged'`: the snapshot includes entries that the log does not have, or that a follower has not seen yet.
 * - `'foreign'`: it is of another log, or includes entries that a repair has lost.
 */
export type Fit = 'fits' | 'passed' | 'diverged' | 'foreign'

/** Whether a view can continue from a snapshot. Only the program knows its revision and encoding, so it checks those. */
export function fitOf(snapshot: Pick<SnapshotMetadata, 'logId' | 'position'>, log: LogExtent): Fit {
  const { epochs, firstIndex, lastIndex } = log
  const position = parsePosition(snapshot.position)!
  const { index } = position

  // A repair gives the log a new id, but keeps its epochs, whose ids are random too.
  const hasEntry = index <= lastIndex && entryIdAt(index, epochs) === snapshot.position
  if (snapshot.logId !== log.logId && !hasEntry) return 'foreign'
  if (index > lastIndex || divergenceAt(position, epochs, firstIndex) !== undefined) return 'diverged'
  return index < firstIndex - 1 ? 'passed' : 'fits'
}
