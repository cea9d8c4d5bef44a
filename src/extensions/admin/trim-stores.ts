import type { FileSystem } from '../../core/backend/file-system.js'
import type { SnapshotMetadata } from '../../core/backend/snapshot-medium.js'
import { viewHoldName } from '../../core/hold-kind.js'
import { SNAPSHOTS_NAME } from '../../segments/model/name.js'
import { checkSnapshot } from '../../segments/snapshots/snapshot-file.js'
import { fitOf, type LogExtent } from '../../segments/snapshots/snapshot-fit.js'
import { type ListedSnapshot, listSnapshots, listViews } from '../../segments/snapshots/snapshot-folder.js'
import { withClosing } from '../../util/promises.js'

/**
 * The first index that each `snapshotStore()` in the log needs, with the name of its folder. Such a store has snapshots, but
 * no hold. One whose entries are already deleted is left out, because the remaining ones cannot help it.
 */
export async function readStores(
  fs: FileSystem,
  directory: string,
  holds: readonly { name: string }[],
  log: LogExtent,
): Promise<{ name: string; from: number }[]> {
  const stores = []
  for (const name of await listViews(fs, directory)) {
    if (holds.some(hold => hold.name === viewHoldName(name))) continue
    const snapshots = await listSnapshots(fs, directory, name)
    if (snapshots.length === 0) continue
    const from = await firstNeeded(fs, snapshots, log)
    if (from >= log.firstIndex) stores.push({ name: `${SNAPSHOTS_NAME}/${name}`, from })
  }
  return stores
}

/** Follows load(), which skips a snapshot that is damaged, or has entries that the log has lost, or has another revision. */
async function firstNeeded(fs: FileSystem, snapshots: readonly ListedSnapshot[], log: LogExtent): Promise<number> {
  const usable: (SnapshotMetadata & { index: number })[] = []
  for (const { path, index } of snapshots) {
    const metadata = await readIfIntact(fs, path)
    if (metadata !== undefined && ['fits', 'passed'].includes(fitOf(metadata, log))) usable.push({ ...metadata, index })
  }
  // Without a snapshot, the program replays the whole log.
  if (usable.length === 0) return log.firstIndex

  // Only the program knows its revision. It is taken to be the one that has saved last.
  const { revision } = usable.reduce((last, snapshot) => (snapshot.savedAt > last.savedAt ? snapshot : last))
  return usable.find(snapshot => snapshot.revision === revision)!.index + 1
}

/** A file that cannot be read counts as damaged, which keeps more entries. */
async function readIfIntact(fs: FileSystem, path: string): Promise<SnapshotMetadata | undefined> {
  try {
    const file = await fs.open(path, 'read')
    const result = await withClosing(file, async () => checkSnapshot(file, await file.size(), () => undefined))
    return 'metadata' in result ? result.metadata : undefined
  } catch {
    return undefined
  }
}
