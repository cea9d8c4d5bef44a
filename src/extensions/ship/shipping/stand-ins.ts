import { randomUUID } from 'node:crypto'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import type { File, FileSystem } from '../../../common/backend/file-system.js'
import { reasonOf, WalError } from '../../../common/errors.js'
import { standInFile } from '../../../file-system/stand-in-file.js'
import { readFullySync, writeFully } from '../../../file-system/transfer.js'
import { withOverrides } from '../../../util/overrides.js'
import { withClosing } from '../../../util/promises.js'

/**
 * Stand-ins for the segment files of a log. They can be as large as the log, so they are stored one after another in a
 * temporary file. That file is unlinked while it is empty, so even a killed process leaves no entries behind.
 */
export class StandIns {
  readonly #fs: FileSystem
  readonly #directory: string
  /** Where each stand-in is in the temporary file, by the path that it stands in for. */
  readonly #ranges = new Map<string, { start: number; size: number }>()
  #current = { start: 0, size: 0 }
  #file: File | undefined

  constructor(fs: FileSystem, directory: string) {
    this.#fs = fs
    this.#directory = directory
  }

  /** Starts an empty stand-in. `append()` and `truncate()` change the one that was started last. */
  start(path: string): void {
    this.#current = { start: this.#current.start + this.#current.size, size: 0 }
    this.#ranges.set(path, this.#current)
  }

  async append(bytes: Uint8Array): Promise<void> {
    try {
      if (this.#file === undefined) {
        this.#file = await this.#fs.open(join(tmpdir(), `walrus-ship-${randomUUID()}`), 'create')
        await this.#fs.unlink(this.#file.path)
      }
      await writeFully(this.#file, bytes, this.#current.start + this.#current.size)
      this.#current.size += bytes.length
    } catch (cause) {
      const message = `Cannot ship ${this.#directory}: its damaged segments need a temporary copy in ${tmpdir()}, which failed: ${reasonOf(cause)}. Set TMPDIR to a writable directory with room for them, and ship again.`
      throw new WalError('WAL_IO', message, { cause })
    }
  }

  truncate(size: number): void {
    this.#current.size = size
  }

  clear(): void {
    this.#ranges.clear()
    this.#current = { start: 0, size: 0 }
  }

  /** A file system that has the stand-ins in the place of the log's own files. It works until `close()`. */
  get fs(): FileSystem {
    const fs = this.#fs
    const names = Array.from(this.#ranges.keys(), path => basename(path))
    return withOverrides(fs, {
      open: async (path, mode, options) => this.#open(path) ?? fs.open(path, mode, options),
      openSync: (path, mode) => this.#open(path) ?? fs.openSync(path, mode),
      stat: async path => {
        const range = this.#ranges.get(path)
        return range === undefined ? fs.stat(path) : { kind: 'file', size: range.size }
      },
      list: async path => [...new Set([...(await fs.list(path)), ...(path === this.#directory ? names : [])])],
    })
  }

  async close(): Promise<void> {
    await this.#file?.close()
  }

  #open(path: string): File | undefined {
    const range = this.#ranges.get(path)
    if (range === undefined) return undefined
    const mode = this.#fs.cannotSyncReadOnlyFile ? 'write' : 'read'
    return standInFile(path, {
      size: range.size,
      fill: (target, position) => readFullySync(this.#file!, target, target.length, range.start + position),
      // A follower syncs the last commits of a killed writer before it lets them be shipped.
      sync: async () => withClosing(await this.#fs.open(path, mode), file => file.sync()),
    })
  }
}
