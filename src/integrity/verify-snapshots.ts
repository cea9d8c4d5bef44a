import { listConsumers } from '../checkpoints/checkpoint-directory.js'
import type { LogHistory } from '../core/backend.js'
import type { FileSystem } from '../file-system/types.js'
import { CONSUMERS_NAME } from '../segments/model/name.js'
import { findLostViews, type LogOfViews, type StoredViews } from '../segments/snapshots/lost-views.js'
import { type OnBytes, OpenSnapshots } from '../segments/snapshots/open-snapshots.js'
import { withClosing } from '../util/promises.js'
import type { LogExamination } from './examine.js'
import { collectEpochs } from './source-epochs.js'

/** Reads a log's holds and snapshots. If its writer may be running, find the log's last index after this call. */
export async function readViews(fs: FileSystem, directory: string, onRead?: OnBytes): Promise<StoredViews> {
  // examineCheckpoints() reports an error.
  const consumers = await listConsumers(fs, `${directory}/${CONSUMERS_NAME}`).catch(() => [])
  const snapshots = new OpenSnapshots(fs, directory)
  await withClosing(snapshots, () => snapshots.check(onRead))
  return { directory, snapshots, consumers }
}

export function extentOf(fs: FileSystem, examined: LogExamination): LogOfViews {
  const { logId, erasures = 0 } = examined.survey.manifest
  const { firstIndex } = examined.lineage
  const lastIndex = examined.report.segments.at(-1)?.lastIndex ?? firstIndex - 1
  return { logId, epochs: collectEpochs(fs, examined), firstIndex, lastIndex, hasErasures: erasures > 0 }
}

/** A writer or a follower of a file log. */
export interface OpenLog {
  /** Its directory. */
  readonly name: string
  readonly firstIndex: number
  readonly committedIndex: number
  readonly erasures?: number
  readonly follower?: { reachWriter(): Promise<unknown> } | undefined
}

export async function examineViews(fs: FileSystem, log: OpenLog, history: LogHistory, onRead?: OnBytes) {
  const earlierFirstIndex = log.firstIndex
  const stored = { ...(await readViews(fs, log.name, onRead)), earlierFirstIndex }
  const find = () => {
    const { logId, epochs } = history
    const { firstIndex, committedIndex: lastIndex, erasures = 0 } = log
    return findLostViews(stored, { logId, epochs, firstIndex, lastIndex, hasErasures: erasures > 0 })
  }

  // A follower may not have seen the entries of the newest snapshots yet.
  if (find().lostViews.length > 0) await log.follower?.reachWriter()
  return find()
}
