import type { Hold } from '../../common/backend/holds.js'
import type { SnapshotMetadata } from '../../common/backend/snapshot-medium.js'
import { fixedHold } from '../../engine/holds.js'
import { SNAPSHOTS_NAME } from '../model/name.js'
import { fitOf, type LogExtent } from './snapshot-fit.js'
import type { ListedSnapshot } from './snapshot-folder.js'

export interface StoreReader {
  /** Newest first. */
  list(store: string): Promise<ListedSnapshot[]>
  /** Resolves with undefined for a damaged snapshot. */
  readIfIntact(path: string): Promise<SnapshotMetadata | undefined>
}

/** The holds of the stores of snapshotStore() in a log. Such a store has no checkpoint, so its snapshots are its hold. */
export class StoreHolds {
  /** As of the last refresh(). */
  holds: Hold[] = []
  readonly #reader: StoreReader
  /** By path. A snapshot never changes, and checking one reads all of it. */
  #intact = new Map<string, SnapshotMetadata>()

  constructor(reader: StoreReader) {
    this.#reader = reader
  }

  /** Leaves out a store whose entries are already deleted, because the remaining ones cannot help it. */
  async refresh(stores: readonly string[], log: LogExtent): Promise<void> {
    const intact = new Map<string, SnapshotMetadata>()
    const holds: Hold[] = []
    for (const store of stores) {
      const snapshots = await this.#reader.list(store)
      const usable: UsableSnapshot[] = []
      for (const { path, index } of snapshots) {
        const metadata = this.#intact.get(path) ?? (await this.#reader.readIfIntact(path))
        if (metadata === undefined) continue
        intact.set(path, metadata)
        if (['fits', 'passed'].includes(fitOf(metadata, log))) usable.push({ ...metadata, index })
      }

      // Without a usable snapshot, the program replays the whole log.
      const from = usable.length === 0 ? log.firstIndex : loadedIndex(usable) + 1
      if (snapshots.length > 0 && from >= log.firstIndex)
        holds.push({ ...fixedHold(`${SNAPSHOTS_NAME}/${store}`, 'snapshot-store', from), listedAs: store })
    }
    this.#intact = intact
    this.holds = holds
  }
}

type UsableSnapshot = SnapshotMetadata & { index: number }

/** load() skips other revisions. Only the program knows its own, so it is taken to be the one that has saved last. */
function loadedIndex(usable: readonly UsableSnapshot[]): number {
  const { revision } = usable.reduce((last, snapshot) => (snapshot.savedAt > last.savedAt ? snapshot : last))
  return usable.find(snapshot => snapshot.revision === revision)!.index
}
