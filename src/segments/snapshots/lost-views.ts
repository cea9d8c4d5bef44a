import { basename } from 'node:path'
import { originIndex } from '../../core/position.js'
import type { Finding } from '../../core/types/reports.js'
import { viewHoldName, viewOfHold } from '../../core/view-name.js'
import { type OpenSnapshot, type OpenSnapshots, snapshotFinding } from './open-snapshots.js'
import { fitOf, type LogExtent } from './snapshot-fit.js'
import { viewDirectory } from './snapshot-folder.js'

const GUIDE = 'walrus-wal/docs/guides/projections.md#recovering-a-view'

/** What a log stores of its views. */
export interface StoredViews {
  /** The log directory that the findings name. */
  directory: string
  /** After check() or copyTo(). */
  snapshots: Pick<OpenSnapshots, 'views' | 'findings'>
  /** The names of the log's checkpoints, from before the snapshots were opened. */
  consumers: readonly string[]
  /** The log's first index at that time, if a writer may have deleted entries since. */
  earlierFirstIndex?: number | undefined
}

export interface LogOfViews extends LogExtent {
  readonly hasErasures: boolean
}

/** Predicts which views cannot start on `log`. The findings have those, and each damaged file. */
export function findLostViews(stored: StoredViews, log: LogOfViews): { lostViews: string[]; findings: Finding[] } {
  const { directory, snapshots, consumers } = stored
  const lostViews: string[] = []
  const findings = [...snapshots.findings]

  // A hold proves that its view has saved, even if the folder is gone.
  const held = consumers.flatMap(name => viewOfHold(name) ?? [])
  for (const view of [...new Set([...held, ...snapshots.views.keys()])].sort()) {
    const problem = problemOf(view, stored, log)
    if (problem === undefined) continue
    lostViews.push(view)
    findings.push(snapshotFinding(viewDirectory(directory, view), `${problem} See ${GUIDE}`))
  }
  return { lostViews, findings }
}

function problemOf(view: string, stored: StoredViews, log: LogOfViews): string | undefined {
  const { earlierFirstIndex: firstIndex = log.firstIndex } = stored
  const snapshots = stored.snapshots.views.get(view) ?? []
  const fitOfFile = ({ metadata }: OpenSnapshot) => metadata && fitOf(metadata, log)
  const didFit = (snapshot: OpenSnapshot) =>
    fitOfFile(snapshot) === 'fits' || (fitOfFile(snapshot) === 'passed' && snapshot.index >= firstIndex - 1)

  const mayLackCounted = log.hasErasures && stored.consumers.includes(viewHoldName(view))
  const canRebuild = firstIndex <= originIndex(log.epochs) && !mayLackCounted
  const canContinue = canRebuild || snapshots.some(didFit)

  const refused = snapshots.filter(snapshot => fitOfFile(snapshot) === 'foreign').map(({ path }) => basename(path))
  if (refused.length > 0) {
    const remedy = canContinue
      ? 'To go on without the lost entries after a repair, move only those files out of the repaired log, and keep them.'
      : 'Keep those files: no other snapshot fits, and the log cannot rebuild the view.'
    return `has snapshots of another log, or of entries that a repair has lost, so its view cannot start: ${refused.join(', ')}. ${remedy}`
  }
  if (canContinue) return undefined
  return `has no snapshot that fits entries ${firstIndex} to ${log.lastIndex}, and the log has deleted or erased entries, so its view cannot start. Keep your earlier backups.`
}
