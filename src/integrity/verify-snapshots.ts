import { listConsumers } from '../checkpoints/checkpoint-directory.js'
import type { LogHistory } from '../core/backend.js'
import { divergenceAt, originIndex, parsePosition } from '../core/position.js'
import type { Finding } from '../core/types/reports.js'
import { viewOfHold } from '../core/view-name.js'
import type { FileSystem } from '../file-system/types.js'
import { CONSUMERS_NAME, SNAPSHOTS_NAME } from '../segments/model/name.js'
import { OpenSnapshots, snapshotFinding } from '../segments/snapshots/open-snapshots.js'
import { decodeSnapshot, isSnapshotOf, type SnapshotMetadata } from '../segments/snapshots/snapshot-file.js'
import { withClosing } from '../util/promises.js'

/** Reports the damaged snapshots, and the views that could not start on a log with this history and end. */
type CheckFit = (history: LogHistory, lastIndex: number) => Finding[]

/** Reads a log's snapshots. If its writer may be running, find `firstIndex` before this call, and the last index after it. */
export async function examineSnapshots(fs: FileSystem, directory: string, firstIndex: number): Promise<CheckFit> {
  const views = new Map<string, SnapshotMetadata[]>()
  // A hold proves that its view has saved, even if the folder is gone. examineCheckpoints() reports an error.
  const consumers = await listConsumers(fs, `${directory}/${CONSUMERS_NAME}`).catch(() => [])
  for (const view of consumers.flatMap(name => viewOfHold(name) ?? [])) views.set(view, [])
  const damage = await withClosing(new OpenSnapshots(fs, directory), async snapshots => {
    for (const [name, files] of snapshots.views) {
      views.set(name, [])
      for (const file of files) {
        const bytes = await snapshots.read(file)
        if (bytes === undefined) continue
        const read = decodeSnapshot(bytes)
        if ('metadata' in read) views.get(name)!.push(read.metadata)
        else snapshots.findings.push(snapshotFinding(file.path, `is unusable: ${read.problem}.`))
      }
    }
    return snapshots.findings
  })

  return (history, lastIndex) => {
    const misfits = [...views].flatMap(([name, intact]) => {
      const problem = findMisfit(intact, history, firstIndex, lastIndex)
      if (problem === undefined) return []
      const advice = 'so its view cannot start. See walrus-wal/docs/guides/projections.md#recovering-a-view'
      return snapshotFinding(`${directory}/${SNAPSHOTS_NAME}/${name}`, `${problem}, ${advice}`)
    })
    return [...damage, ...misfits]
  }
}

/** Predicts what `SnapshotStore.load()` would refuse. Only the program knows its revision, so any revision counts. */
function findMisfit(intact: SnapshotMetadata[], history: LogHistory, firstIndex: number, lastIndex: number) {
  if (!intact.every(metadata => isSnapshotOf(metadata, history, lastIndex)))
    return 'has a snapshot of another log, or of entries that a repair has lost'

  const { epochs } = history
  const canRebuild = firstIndex <= originIndex(epochs)
  const fits = intact
    .map(({ position }) => parsePosition(position)!)
    .some(at => at.index >= firstIndex - 1 && at.index <= lastIndex && !divergenceAt(at, epochs, Infinity))
  return fits || canRebuild ? undefined : `has no snapshot that fits entries ${firstIndex} to ${lastIndex}`
}
