import { randomBytes } from 'node:crypto'
import { dirname } from 'node:path'
import { checkArgument, rules } from '../../../common/validate.js'
import { absolutePath } from '../../../file-system/absolute-path.js'
import { ignoreExisting, ignoreMissing, isMissing, isNoSpace } from '../../../file-system/errno.js'
import { nodeFileSystem as fs } from '../../../file-system/node.js'
import { removeIfExists } from '../../../file-system/remove-file.js'
import { renameNoReplace } from '../../../file-system/rename-no-replace.js'
import { syncDirectory } from '../../../file-system/sync-directory.js'
import { ignoreCannotSync, syncParentDirectory } from '../../../file-system/sync-parent.js'
import { readFully, writeAndClose } from '../../../file-system/transfer.js'
import { bestEffort, withClosing } from '../../../util/promises.js'
import type { ArchiveStore, StoreCallOptions, StoredObject, StoreGetOptions } from './store.js'
import { StoreError } from './store.js'

/**
 * Stores an archive in a directory, typically on another disk or a network file system. Objects are fsynced before they
 * count as shipped. The directory must exist, so that an absent volume is not mistaken for a new archive. Use a
 * subdirectory of the volume, because its mount point always exists.
 */
export function directoryStore(path: string | URL): ArchiveStore {
  checkArgument('directoryStore()', 'path', path, rules.directory)
  return new DirectoryStore(absolutePath(path))
}

const TEMPORARY = /\.tmp$/

const folderOf = (name: string) => name.slice(0, name.lastIndexOf('/') + 1)

class DirectoryStore implements ArchiveStore {
  readonly name: string
  /** Objects are published with link(2), which fails if the name exists. */
  readonly isExclusive = true
  readonly releasesBuffer = true
  /** Folders whose names are durable. If one disappears, so has the volume. */
  readonly #knownDirectories = new Set<string>()
  /** By folder, as of its last listing. */
  readonly #temporaryFiles = new Map<string, string[]>()

  constructor(path: string) {
    this.name = path
  }

  putIfAbsent(name: string, bytes: Uint8Array, { signal }: StoreCallOptions = {}): Promise<'created' | 'exists'> {
    return this.#request(`storing ${name}`, signal, async () => {
      const path = this.#path(name)
      await this.#makeDirectory(dirname(path))
      if ((await fs.stat(path)) !== undefined) {
        // The caller may be retrying its own request, which failed before the name was durable.
        // The name is not created again, so this sync proves nothing if that request failed in its fsync.
        await syncDirectory(fs, dirname(path))
        return 'exists'
      }

      // The object gets its name only when it is complete and durable.
      const temporary = `${path}-${randomBytes(8).toString('hex')}.tmp`
      try {
        await writeAndClose(await fs.open(temporary, 'create'), bytes)
        await renameNoReplace(fs, temporary, path)
      } catch (error) {
        await bestEffort(fs.unlink(temporary)) // Must not mask the original error.
        if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error
        await syncDirectory(fs, dirname(path))
        return 'exists'
      }

      await syncDirectory(fs, dirname(path))
      return 'created'
    })
  }

  get(name: string, { range, signal }: StoreGetOptions = {}): Promise<Uint8Array | undefined> {
    return this.#request(`reading ${name}`, signal, async () => {
      const file = await fs.open(this.#path(name), 'read').catch(ignoreMissing)
      if (file === undefined) return this.#assertMounted()
      return withClosing(file, async () => {
        const { start, end } = range ?? { start: 0, end: await file.size() }
        const bytes = Buffer.allocUnsafeSlow(end - start)
        const read = await readFully(file, bytes, bytes.length, start)
        if (read < bytes.length)
          throw new StoreError('damaged', `${file.path} has ${start + read} bytes, expected at least ${end}`)
        return bytes
      })
    })
  }

  delete(name: string, { signal }: StoreCallOptions = {}): Promise<void> {
    return this.#request(`deleting ${name}`, signal, async () => {
      // A killed shipper leaves a temporary file, whose entries must not outlive pruning. If it belongs to an upload that
      // is still running, that upload fails and is retried.
      for (const temporary of this.#temporaryFiles.get(folderOf(name))?.splice(0) ?? [])
        await removeIfExists(fs, this.#path(folderOf(name) + temporary))
      await removeIfExists(fs, this.#path(name))
      await this.#assertMounted()
    })
  }

  list(prefix: string, { signal, heartbeat }: StoreCallOptions = {}): Promise<StoredObject[]> {
    return this.#request(`listing ${prefix}`, signal, async () => {
      const folder = folderOf(prefix)
      const names = (await fs.list(this.#path(folder)).catch(ignoreMissing)) ?? (await this.#assertMounted()) ?? []
      // Retention and pruning delete on the word of a listing, and a killed process may not have synced its last name.
      if (names.length > 0) await syncDirectory(fs, this.#path(folder)).catch(ignoreCannotSync)
      this.#temporaryFiles.set(
        folder,
        names.filter(name => TEMPORARY.test(name)),
      )

      const found: StoredObject[] = []
      for (const [i, name] of names.entries()) {
        signal?.throwIfAborted()
        if (i % 1000 === 0) heartbeat?.()
        if (TEMPORARY.test(name) || !`${folder}${name}`.startsWith(prefix)) continue
        const { kind, size } = (await fs.stat(this.#path(folder + name))) ?? { kind: 'other', size: 0 }
        if (kind === 'file') found.push({ name: folder + name, bytes: size })
      }
      return found
    })
  }

  #path(name: string): string {
    return `${this.name}/${name}`
  }

  /** Distinguishes a missing object from an unmounted volume. */
  async #assertMounted(): Promise<undefined> {
    for (const path of [this.name, ...this.#knownDirectories]) {
      if ((await fs.stat(path)) !== undefined) continue
      const advice =
        path === this.name
          ? 'Mount its volume, or create the directory to start a new archive'
          : 'Mount its volume again'
      throw new StoreError('misconfigured', `the directory ${path} does not exist. ${advice}`)
    }
    return undefined
  }

  /** Creates folders below the store's root, but never the root. */
  async #makeDirectory(path: string): Promise<void> {
    if (this.#knownDirectories.has(path)) return
    await this.#assertMounted()
    if (path !== this.name) {
      await this.#makeDirectory(dirname(path))
      await fs.createDirectory(path).catch(ignoreExisting)
    }
    await syncParentDirectory(fs, path)
    this.#knownDirectories.add(path)
  }

  async #request<R>(operation: string, signal: AbortSignal | undefined, work: () => Promise<R>): Promise<R> {
    try {
      signal?.throwIfAborted()
      return await work()
    } catch (error) {
      if (error instanceof StoreError || (error as Error).name === 'AbortError') throw error
      if (isMissing(error)) await this.#assertMounted()
      throw new StoreError(classify(error), `${(error as Error).message} while ${operation}`, {
        cause: error,
      })
    }
  }
}

const REFUSED = new Set(['EACCES', 'EPERM', 'EROFS'])
const MISCONFIGURED = new Set(['ENOTDIR', 'ENAMETOOLONG', 'ELOOP'])

function classify(error: unknown): StoreError['kind'] {
  const code = String((error as NodeJS.ErrnoException).code)
  if (isNoSpace(error)) return 'full'
  if (REFUSED.has(code)) return 'refused'
  return MISCONFIGURED.has(code) ? 'misconfigured' : 'unknown'
}
