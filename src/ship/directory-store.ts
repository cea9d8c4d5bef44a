import { randomBytes } from 'node:crypto'
import { dirname, resolve } from 'node:path'
import { checkArgument, rules } from '../core/validate.js'
import { isMissing, isNoSpace } from '../file-system/errno.js'
import { nodeFileSystem } from '../file-system/node.js'
import { renameNoReplace } from '../file-system/rename-no-replace.js'
import { syncParentDirectory } from '../file-system/sync-parent.js'
import { readFully, writeFully } from '../file-system/transfer.js'
import type { FileSystem } from '../file-system/types.js'
import type { ArchiveStore, StoreCallOptions, StoredObject, StoreGetOptions } from './store.js'
import { StoreError } from './store-error.js'

/**
 * Keeps an archive in a directory: on another disk, or on a network file system. It is made where it is missing; its parent must be
 * there, so that a disk which is not mounted is not mistaken for an empty one. What `putIfAbsent` has stored is on stable storage, as far as
 * the file system keeps its word. A TypeError for what is no path.
 */
export function directoryStore(path: string): ArchiveStore {
  checkArgument('directoryStore()', 'path', path, rules.directory)
  return new DirectoryStore(nodeFileSystem, resolve(path))
}

/** Unfinished objects; no name of an archive begins so. */
const TEMPORARY = /\.tmp$/

class DirectoryStore implements ArchiveStore {
  readonly name: string
  /** A name is given by a link, of which the file system makes one only. */
  readonly isExclusive = true
  readonly releasesBuffer = true
  readonly #fs: FileSystem
  readonly #made = new Set<string>()

  constructor(fs: FileSystem, path: string) {
    this.#fs = fs
    this.name = path
  }

  putIfAbsent(name: string, bytes: Uint8Array, { signal }: StoreCallOptions = {}): Promise<'created' | 'exists'> {
    return this.#calling(`storing ${name}`, async () => {
      signal?.throwIfAborted()
      const path = this.#pathOf(name)
      await this.#makeDirectory(dirname(path))
      if ((await this.#fs.stat(path)) !== undefined) return 'exists'
      const temporary = `${path}-${randomBytes(8).toString('hex')}.tmp`
      try {
        await this.#write(temporary, bytes)
        await renameNoReplace(this.#fs, temporary, path)
      } catch (error) {
        await this.#fs.unlink(temporary).catch(() => undefined) // Perhaps it was never made; the cause is what matters.
        if ((error as NodeJS.ErrnoException).code === 'EEXIST') return 'exists'
        throw error
      }
      await this.#fs.syncDirectory(dirname(path))
      return 'created'
    })
  }

  get(name: string, { range, signal }: StoreGetOptions = {}): Promise<Uint8Array | undefined> {
    return this.#calling(`reading ${name}`, async () => {
      signal?.throwIfAborted()
      const file = await this.#fs.open(this.#pathOf(name), 'read').catch(error => {
        if (isMissing(error)) return undefined
        throw error
      })
      if (file === undefined) return this.#assertThere()
      try {
        const { start, end } = range ?? { start: 0, end: await file.size() }
        const bytes = Buffer.allocUnsafeSlow(end - start)
        const read = await readFully(file, bytes, bytes.length, start)
        if (read < bytes.length) throw new StoreError('damaged', `${file.path} ends at ${start + read}, before ${end}.`)
        return bytes
      } finally {
        await file.close()
      }
    })
  }

  delete(name: string, { signal }: StoreCallOptions = {}): Promise<void> {
    return this.#calling(`deleting ${name}`, async () => {
      signal?.throwIfAborted()
      await this.#fs.unlink(this.#pathOf(name)).catch(error => {
        if (!isMissing(error)) throw error
      })
    })
  }

  list(prefix: string, { signal }: StoreCallOptions = {}): Promise<StoredObject[]> {
    return this.#calling(`listing ${prefix}`, async () => {
      signal?.throwIfAborted()
      const folder = prefix.slice(0, prefix.lastIndexOf('/') + 1)
      const names = await this.#fs.list(this.#pathOf(folder)).catch(error => {
        if (isMissing(error)) return []
        throw error
      })
      const found: StoredObject[] = []
      for (const name of names) {
        if (TEMPORARY.test(name) || !`${folder}${name}`.startsWith(prefix)) continue
        const { kind, size } = (await this.#fs.stat(this.#pathOf(folder + name))) ?? { kind: 'other', size: 0 }
        if (kind === 'file') found.push({ name: folder + name, bytes: size })
      }
      return found
    })
  }

  #pathOf(name: string): string {
    return `${this.name}/${name}`
  }

  /** A name is absent only from a directory that is there: a disk that is not mounted holds no empty archive. */
  async #assertThere(): Promise<undefined> {
    if ((await this.#fs.stat(this.name)) !== undefined) return undefined
    if ((await this.#fs.stat(dirname(this.name))) !== undefined) return undefined
    throw new StoreError('misconfigured', `There is no directory ${dirname(this.name)}. Is its disk mounted?`)
  }

  async #write(path: string, bytes: Uint8Array): Promise<void> {
    const file = await this.#fs.open(path, 'create')
    try {
      await writeFully(file, bytes, 0)
      await file.sync()
    } finally {
      await file.close()
    }
  }

  /** Makes a directory inside of the store, and the store itself, but nothing above it. */
  async #makeDirectory(path: string): Promise<void> {
    if (this.#made.has(path)) return
    if (path !== this.name) await this.#makeDirectory(dirname(path))
    const parent = dirname(path)
    try {
      await this.#fs.createDirectory(path)
    } catch (error) {
      if (isMissing(error))
        throw new StoreError('misconfigured', `There is no directory ${parent}. Is its disk mounted?`)
      if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error
    }
    await syncParentDirectory(this.#fs, path)
    this.#made.add(path)
  }

  async #calling<R>(doing: string, work: () => Promise<R>): Promise<R> {
    try {
      return await work()
    } catch (error) {
      if (error instanceof StoreError || (error as Error).name === 'AbortError') throw error
      if (isMissing(error)) this.#made.clear()
      throw new StoreError(kindOf(error), `${(error as Error).message} while ${doing} in ${this.name}`, {
        cause: error,
      })
    }
  }
}

const REFUSED = new Set(['EACCES', 'EPERM', 'EROFS'])
const MISCONFIGURED = new Set(['ENOTDIR', 'ENAMETOOLONG', 'ELOOP'])

function kindOf(error: unknown): StoreError['kind'] {
  const code = String((error as NodeJS.ErrnoException).code)
  if (isNoSpace(error)) return 'full'
  if (REFUSED.has(code)) return 'refused'
  return MISCONFIGURED.has(code) ? 'misconfigured' : 'unknown'
}
