import { basename } from 'node:path'
import { reasonOf } from '../../core/errors.js'
import type { Finding } from '../../core/types/reports.js'
import { CONSUMER_NAME } from '../../core/validate.js'
import { isMissing } from '../../file-system/errno.js'
import { assertNotLinkedSync } from '../../file-system/linked-directory.js'
import { syncDirectory } from '../../file-system/sync-directory.js'
import { makeDirectory } from '../../file-system/sync-parent.js'
import { readWhole, writeAndClose } from '../../file-system/transfer.js'
import type { File, FileSystem } from '../../file-system/types.js'
import { SNAPSHOTS_NAME } from '../model/name.js'
import { parseSnapshotIndex } from './snapshot-file.js'

/** A view can prune a file between the listing and the open. Both calls block, so that this is rare. */
const ATTEMPTS = 100

/** The files in `snapshots/<name>/` of a log at one moment. They are open, so they stay readable when a view prunes them. */
export class OpenSnapshots {
  /** By the name of the view, oldest first. */
  readonly views = new Map<string, File[]>()
  /** What could not be read. It is not thrown, because one view must not prevent the backup of a log. */
  readonly findings: Finding[] = []
  readonly #fs: FileSystem

  constructor(fs: FileSystem, logDirectory: string) {
    this.#fs = fs
    const root = `${logDirectory}/${SNAPSHOTS_NAME}`
    for (const name of this.#list(root) ?? []) {
      const files = this.#openFiles(`${root}/${name}`)
      if (files !== undefined) this.views.set(name, files)
    }
  }

  read(file: File): Promise<Buffer | undefined> {
    return readWhole(file).catch(error => void this.#report(file.path, error))
  }

  /** Also copies a file that is corrupt or does not fit, because it may be the only record of its state. */
  async copyTo(logDirectory: string): Promise<void> {
    for (const [name, files] of this.views) {
      const to = `${logDirectory}/${SNAPSHOTS_NAME}/${name}`
      await makeDirectory(this.#fs, to)
      for (const file of files) {
        const bytes = await this.read(file)
        if (bytes !== undefined)
          await writeAndClose(await this.#fs.open(`${to}/${basename(file.path)}`, 'create'), bytes)
      }
      await syncDirectory(this.#fs, to)
    }
  }

  async close(): Promise<void> {
    for (const files of this.views.values()) for (const file of files.splice(0)) await file.close()
  }

  #openFiles(directory: string, attempt = 1): File[] | undefined {
    const names = this.#list(directory)
    if (names === undefined) return undefined
    const files: File[] = []
    for (const name of names) {
      try {
        if (parseSnapshotIndex(name) !== undefined) files.push(this.#fs.openSync(`${directory}/${name}`))
      } catch (error) {
        if (isMissing(error) && attempt < ATTEMPTS) {
          for (const file of files) file.closeSync()
          return this.#openFiles(directory, attempt + 1)
        }
        this.#report(`${directory}/${name}`, error)
      }
    }
    return files
  }

  #list(directory: string): string[] | undefined {
    try {
      assertNotLinkedSync(this.#fs, directory)
      const names = this.#fs.listSync!(directory)
      return names.filter(name => CONSUMER_NAME.test(name)).sort()
    } catch (error) {
      if (isMissing(error) || (error as NodeJS.ErrnoException).code === 'ENOTDIR') return undefined
      this.#report(directory, error)
      return []
    }
  }

  #report(path: string, error: unknown): void {
    this.findings.push(snapshotFinding(path, `cannot be read, so a copy of the log lacks it: ${reasonOf(error)}.`))
  }
}

export function snapshotFinding(path: string, problem: string): Finding {
  return { kind: 'snapshot', segment: path, message: `${path} ${problem}` }
}
