import type { FileSystem } from '../common/backend/file-system.js'
import type { LogHistory } from '../common/position.js'
import { findLostViews, type LogOfViews, readViewHolds, type StoredViews } from '../segments/snapshots/lost-views.js'
import { type OnBytes, OpenSnapshots } from '../segments/snapshots/open-snapshots.js'
import { withClosing } from '../util/promises.js'
import type { LogExamination } from './examine.js'
import { collectEpochs } from './source-epochs.js'
import type { SegmentResult } from './verify-segment.js'

/** Reads a log's holds and snapshots. If its writer may be running, find the log's last index after this call. */
export async function readViews(fs: FileSystem, directory: string, onRead?: OnBytes): Promise<StoredViews> {
  const holds = await readViewHolds(fs, directory)
  const snapshots = new OpenSnapshots(fs, directory)
  await withClosing(snapshots, () => snapshots.check(onRead))
  return { directory, snapshots, holds }
}

export function extentOf(fs: FileSystem, examined: LogExamination): LogOfViews {
  const { logId } = examined.survey.manifest
  const { firstIndex } = examined.lineage
  const lastIndex = examined.report.segments.at(-1)?.lastIndex ?? firstIndex - 1
  return {
    logId,
    epochs: collectEpochs(fs, examined),
    firstIndex,
    lastIndex,
    lastErasedIndex: lastErasedIn(examined.results),
  }
}

export function lastErasedIn(results: readonly SegmentResult[]): number {
  return results.reduce((last, { audit }) => Math.max(last, audit.lastErasedIndex), 0)
}

/** A writer or a follower of a file log. */
export interface OpenLog {
  /** Its directory. */
  readonly name: string
  readonly firstIndex: number
  readonly committedIndex: number
  readonly follower?: { reachWriter(): Promise<unknown> } | undefined
}

export async function examineViews(
  fs: FileSystem,
  log: OpenLog,
  history: LogHistory,
  lastErasedIndex: number,
  onRead?: OnBytes,
) {
  const earlierFirstIndex = log.firstIndex
  const stored = { ...(await readViews(fs, log.name, onRead)), earlierFirstIndex }
  const find = () => {
    const { logId, epochs } = history
    const { firstIndex, committedIndex: lastIndex } = log
    return findLostViews(stored, { logId, epochs, firstIndex, lastIndex, lastErasedIndex })
  }

  // A follower may not have seen the entries of the newest snapshots yet.
  if (find().lostViews.length > 0) await log.follower?.reachWriter()
  return find()
}
