import { dirname } from 'node:path'
import type { FileSystem } from '../../../common/backend/file-system.js'
import { syncDirectory } from '../../../file-system/sync-directory.js'
import { makeDirectory } from '../../../file-system/sync-parent.js'
import { writeFully } from '../../../file-system/transfer.js'
import { snapshotName } from '../../../segments/snapshots/snapshot-file.js'
import { viewDirectory } from '../../../segments/snapshots/snapshot-folder.js'
import type { Archive } from '../archive/archive.js'
import type { SnapshotRef } from '../archive/object.js'
import { readParts, type ViewLoss } from '../archive/snapshots.js'
import type { PlannedView } from '../archive/view-plan.js'

/** Downloads the snapshots of views. It remembers them, so that a retry or a later plan fetches only what has changed. */
export class SnapshotDownloader {
  objects = 0
  readonly #archive: Archive
  readonly #fs: FileSystem
  readonly #logDirectory: string
  /** By view. */
  readonly #files = new Map<string, { path: string; snapshot: SnapshotRef }>()

  constructor(archive: Archive, fs: FileSystem, logDirectory: string) {
    this.#archive = archive
    this.#fs = fs
    this.#logDirectory = logDirectory
  }

  get bytes(): number {
    return [...this.#files.values()].flatMap(({ snapshot }) => snapshot.parts).reduce((sum, size) => sum + size, 0)
  }

  /** Writes and fsyncs the snapshots. Returns the views, with a loss in place of each snapshot that is unreadable. */
  async download(views: readonly PlannedView[]): Promise<PlannedView[]> {
    await this.#removeExcess(views)
    const results: PlannedView[] = []
    for (const view of views) {
      const { name, snapshot } = view
      const loss = snapshot && (await this.#write(name, snapshot))
      results.push(loss === undefined ? view : { name, snapshot: undefined, loss })
    }
    return results
  }

  async #write(view: string, snapshot: SnapshotRef): Promise<ViewLoss | undefined> {
    if (this.#files.has(view)) return undefined
    const directory = viewDirectory(this.#logDirectory, view)
    const path = `${directory}/${snapshotName(snapshot.position.index, snapshot.savedAt)}`
    await makeDirectory(this.#fs, directory)
    const file = await this.#fs.open(path, 'create')
    try {
      const onPiece = (piece: Buffer, offset: number) => writeFully(file, piece, offset)
      const loss = await readParts(this.#archive, snapshot, { onPiece })
      if (loss !== undefined) return loss
      await file.sync()
      await syncDirectory(this.#fs, directory)
      this.#files.set(view, { path, snapshot })
      this.objects += snapshot.parts.length
      return undefined
    } finally {
      await file.close()
      if (!this.#files.has(view)) await this.#remove(path)
    }
  }

  async #remove(path: string): Promise<void> {
    const directory = dirname(path)
    await this.#fs.unlink(path)
    await syncDirectory(this.#fs, directory)
    await this.#fs.removeDirectory?.(directory)
    await syncDirectory(this.#fs, dirname(directory))
  }

  /** The snapshot of an earlier plan may have been corrected since, or have erased data, or be that of a retired view. */
  async #removeExcess(views: readonly PlannedView[]): Promise<void> {
    for (const [name, { path, snapshot }] of this.#files) {
      if (views.some(view => view.name === name && view.snapshot?.id === snapshot.id)) continue
      await this.#remove(path)
      this.#files.delete(name)
    }
  }
}
