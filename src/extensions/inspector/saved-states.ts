import { backlogAfter } from '../../checkpoints/inspect.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import type { SnapshotMetadata } from '../../common/backend/snapshot-medium.js'
import { internalsOf } from '../../common/internals.js'
import { readIfIntact } from '../../file-backend/retention/stored-holds.js'
import { isGone } from '../../segments/follower/writer-info.js'
import { SNAPSHOTS_NAME } from '../../segments/model/name.js'
import { parseSnapshotTime } from '../../segments/snapshots/snapshot-file.js'
import { type ListedSnapshot, listSnapshots } from '../../segments/snapshots/snapshot-folder.js'
import { loadedSnapshot } from '../../segments/snapshots/store-holds.js'
import { orUndefined } from '../../util/promises.js'
import type { InspectedConsumer } from '../admin/consumer-report.js'
import type { InspectedLog } from './source.js'

/** What a snapshot store or a follower's view would start from. */
export type SaveState = 'saved' | 'not saved yet' | 'no usable snapshot'

type Row = InspectedConsumer & { saveState?: SaveState }

/** Corrects the rows of consumers(), which takes a store's position from the name of its newest file. */
export class SavedStates {
  readonly #log: InspectedLog
  /** By path, size and time of the last change, because checking a snapshot reads all of it. */
  #checked = new Map<string, Promise<SnapshotMetadata | undefined>>()

  constructor(log: InspectedLog) {
    this.#log = log
  }

  async rows(): Promise<Row[]> {
    const { fs, isWriter } = this.#log
    // Otherwise, a snapshot can be of an entry that this follower has yet to see.
    const isSettled = isWriter || isGone((await this.#log.askWriter()).writer)
    const rows = await this.#log.consumers()
    const checked = new Map<string, Promise<SnapshotMetadata | undefined>>()
    const read = async (path: string) => {
      const [file] = (await fs!.identify?.([path])) ?? []
      const key = `${path} ${file?.size} ${file?.modifiedNs}`
      checked.set(key, checked.get(key) ?? this.#checked.get(key) ?? readIfIntact(fs!, path, false))
      return checked.get(key)
    }

    const corrected: Row[] = []
    for (const row of rows) {
      const isStore = row.holdKind === 'snapshot-store'
      const store = isStore ? await orUndefined(this.#storeRow(fs!, row, read, isSettled)) : undefined
      corrected.push(store ?? (row.holdKind === 'follower-view' ? viewRow(row) : row))
    }
    this.#checked = checked
    return corrected
  }

  async #storeRow(
    fs: FileSystem,
    row: InspectedConsumer,
    read: (path: string) => Promise<SnapshotMetadata | undefined>,
    isSettled: boolean,
  ): Promise<Row> {
    const { reader } = this.#log
    const snapshots = await listSnapshots(fs, reader.directory, row.name.slice(`${SNAPSHOTS_NAME}/`.length))
    const { logId, epochs } = internalsOf(reader)!.history
    const { firstIndex, lastIndex } = reader
    const extent = { logId, epochs, firstIndex, lastIndex: isSettled ? lastIndex : Infinity }
    const loaded = await loadedSnapshot(snapshots, extent, read)
    const checkpointIndex = loaded?.index ?? 0
    const backlog = backlogAfter(checkpointIndex, { firstIndex, lastIndex, segments: reader.segments() })
    const isUsable = loaded !== undefined && isSave(loaded) && loaded.index + 1 >= firstIndex
    const saveState = isUsable ? 'saved' : snapshots.some(isSave) ? 'no usable snapshot' : 'not saved yet'
    return { ...row, checkpointIndex, ...backlog, saveState }
  }
}

/** The empty snapshot that load() leaves to hold the entries has no time. */
function isSave({ path }: ListedSnapshot): boolean {
  return parseSnapshotTime(path) > 0
}

/** Its snapshots are in a directory that the log does not know, so only its hold can tell. */
function viewRow(row: InspectedConsumer): Row {
  return { ...row, saveState: row.checkpointIndex === 0 ? 'not saved yet' : 'saved' }
}
