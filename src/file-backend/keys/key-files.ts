import type { KeyMemtable } from '../../codec/keys/key-memtable.js'
import type { TableIdentity } from '../../codec/keys/key-table.js'
import { MergedFilter } from '../../codec/keys/merged-filter.js'
import { StoredKeyTable } from '../../codec/keys/stored-key-table.js'
import type { File, FileSystem } from '../../common/backend/file-system.js'
import type { Logger } from '../../common/types/opening.js'
import { isMissing } from '../../file-system/errno.js'
import { removeFile } from '../../file-system/remove-file.js'
import { readFullySync, withClosingSync, writeFully } from '../../file-system/transfer.js'
import { writeCache } from '../../segments/catalog/cache-file.js'
import { erasingMarkerName, keyFilterName, keyTableName, NEW_KEY_TABLE_NAME } from '../../segments/model/name.js'
import { hasFileOf, type Segment } from '../../segments/model/segment.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import { nextTurn, setImmediate } from '../../util/timers.js'
import { tryGet } from '../../util/try-get.js'
import type { Slot } from './key-slot.js'

const MAX_OPEN_TABLES = 32

export interface KeyFilesConfig {
  fs: FileSystem
  logger: Logger
  log: { readonly erasures: number }
  /** Absent in a follower, which never writes these files. */
  store?: SegmentStore
  /** Called after a file of the segment was written. */
  onSaved?: (segment: Segment) => void
  /** Returns false if `maxBytes` has no room for the file of a merged filter. */
  claimSpace?: (segment: Segment, bytes: number) => boolean
}

/** Reads and writes the `.keys` and `.filter` files of sealed segments. They are caches, so no failure reaches a caller. */
export class KeyFiles {
  /** Files are written one at a time, because they share a temporary name. Never rejects. */
  saving = Promise.resolve()
  hasLoadedDeletions = false
  hasFoundBadTable = false
  readonly #config: KeyFilesConfig
  /** In the order in which they were opened. */
  readonly #files = new Map<Slot, File>()

  constructor(config: KeyFilesConfig) {
    this.#config = config
  }

  // ---- Reading

  /** The slot's stored table, if it has one. Loads it on first use. */
  tableOf(slot: Slot): StoredKeyTable | undefined {
    const isUnused = slot.stored === undefined && slot.building === undefined
    if (isUnused && slot.segment.sealed) this.tryLoad(slot)
    return slot.stored
  }

  tryLoad(slot: Slot): void {
    try {
      slot.stored = new StoredKeyTable(this.#identityOf(slot.segment), (target, length, offset) =>
        readFullySync(this.#openFile(slot), target, length, offset),
      )
      slot.building = undefined
      if (slot.stored.deletions !== undefined) this.hasLoadedDeletions = true
    } catch (error) {
      this.discard(slot, error)
    }
  }

  discard(slot: Slot, error: unknown): void {
    slot.stored = undefined
    this.closeFile(slot)
    const path = keyTableName(slot.segment.path)
    if (isMissing(error)) return
    this.hasFoundBadTable = true
    this.#config.logger.info({ path, error }, 'rebuilding a key table')
  }

  readFilter({ segment }: Slot): MergedFilter | undefined {
    const decode = (file: File) =>
      MergedFilter.decode((target, length, offset) => readFullySync(file, target, length, offset))
    // If it cannot be read, lookups ask the filters below it.
    return tryGet(() => withClosingSync(this.#config.fs.openSync(keyFilterName(segment.path)), decode))
  }

  #openFile(slot: Slot): File {
    let file = this.#files.get(slot)
    if (file !== undefined) return file

    if (this.#files.size >= MAX_OPEN_TABLES) this.closeFile(this.#files.keys().next().value!)
    file = this.#config.fs.openSync(keyTableName(slot.segment.path))
    this.#files.set(slot, file)
    // On Windows, libuv before 1.49 deletes a file only once it is closed, so an idle reader would block compact().
    if (this.#config.fs.cannotReplaceOpenFile) setImmediate(() => this.closeFile(slot))
    return file
  }

  closeFile(slot: Slot): void {
    const file = this.#files.get(slot)
    this.#files.delete(slot)
    try {
      file?.closeSync()
    } catch {
      // The file is read-only, so a failed close loses nothing.
    }
  }

  // ---- Writing

  saveTable(slot: Slot, memtable: KeyMemtable, store: SegmentStore): void {
    const path = keyTableName(slot.segment.path)
    const fill = async (file: File) => {
      const steps = memtable.encode(this.#identityOf(slot.segment))
      let step = steps.next()
      for (; !step.done; step = steps.next())
        await (step.value === undefined ? nextTurn() : writeFully(file, step.value.bytes, step.value.position))
      slot.savedBytes = step.value
    }

    this.#enqueue(path, 'cannot write a key table', async () => {
      // Power loss could still bring back the segment's old file, and this table would hide its deleted entries from compact().
      if ((await this.#config.fs.stat(erasingMarkerName(slot.segment.path))) !== undefined) return
      if (await this.#write(slot, path, fill, store)) this.tryLoad(slot)
    })
  }

  /** A follower keeps its filters only in memory. */
  saveFilter(slot: Slot, filter: MergedFilter): void {
    const { store, claimSpace } = this.#config
    if (store === undefined) return
    const path = keyFilterName(slot.segment.path)
    this.#enqueue(path, 'cannot write a key filter', async () => {
      const bytes = filter.encode()
      if (claimSpace!(slot.segment, bytes.length))
        await this.#write(slot, path, file => writeFully(file, bytes, 0), store)
    })
  }

  #enqueue(path: string, warning: string, save: () => Promise<void>): void {
    this.saving = this.saving.then(save).catch(error => this.#config.logger.warn({ path, error }, warning))
  }

  /** Retention can delete the segment at any time, and the file must not outlive it. Returns whether both exist. */
  async #write(slot: Slot, path: string, fill: (file: File) => Promise<void>, store: SegmentStore): Promise<boolean> {
    const { fs, onSaved } = this.#config
    const exists = () => hasFileOf(store.segments, slot.segment)
    await store.ownership.assertIfDue()
    if (!exists()) return false
    await writeCache(fs, { path, temporary: `${store.directory}/${NEW_KEY_TABLE_NAME}` }, fill)
    onSaved?.(slot.segment)
    if (exists()) return true
    await removeFile(fs, path)
    return false
  }

  async close(): Promise<void> {
    await this.saving
    for (const slot of this.#files.keys()) this.closeFile(slot)
  }

  #identityOf({ header, firstIndex, lastIndex, end }: Segment): TableIdentity {
    const { log, store } = this.#config
    const history = { erasures: log.erasures, isRestored: store?.isRestored }
    return { salt: header.salt, firstIndex, lastIndex, commitCrc: end.commitCrc, ...history }
  }
}
