/* Lists the files of a folder, and waits for them to change. */

import { basename, dirname, join, sep } from 'node:path'
import { systemClock } from '../util/clock.js'
import { sleep } from '../util/timers.js'
import { inodeOf, unrotated } from './identity.js'
import { type BigIntStats, type FSWatcher, readdir, realpath, stat, watch } from './system.js'

export interface Listed {
  readonly path: string
  readonly stats: BigIntStats
  readonly rank?: string
}

export interface Listing {
  /** By keyOf(), so a file with several names is listed once. */
  readonly files: Map<string, Listed>
  /** A path is needed if it is the folder itself, is selected, or had selected files when it could last be listed. */
  readonly errors: Map<string, { error: unknown; isNeeded: boolean }>
}

export const keyOf = (stats: BigIntStats): string => `${stats.dev}:${inodeOf(stats)}`

export class Folder {
  readonly #root: string
  readonly #match: RegExp
  readonly #logDirectory: string
  readonly #watchers = new Map<string, FSWatcher>()
  /** The paths that were written to. */
  #written = new Set<string>()
  #hasNewNames = false
  #wake: (() => void) | undefined

  constructor(root: string, match: RegExp, logDirectory: string) {
    this.#root = root
    this.#match = match
    this.#logDirectory = logDirectory
  }

  async list(watches: boolean, previous: Listing): Promise<Listing> {
    if (watches) {
      this.#hasNewNames = false
      this.#written.clear()
    }
    const listing: Listing = { files: new Map(), errors: new Map() }
    const visited = new Set([await stat(this.#logDirectory, { bigint: true }).then(keyOf, () => '')])
    const targets: string[] = []
    const hadFiles = (path: string) =>
      previous.errors.get(path)?.isNeeded ?? [...previous.files.values()].some(file => file.path.startsWith(path + sep))

    const walk = async (directory: string, prefix: string, only?: string): Promise<void> => {
      const key = keyOf(await stat(directory, { bigint: true }))
      if (visited.has(key) && only === undefined) return
      visited.add(key)
      if (watches && !this.#watchers.has(key)) this.#watch(key, directory)
      const entries = await readdir(directory, { withFileTypes: true })
      await Promise.all(
        entries.map(async entry => {
          const { name } = entry
          const isSelected =
            only === undefined ? this.#selects(prefix + name) : name !== only && unrotated(name) === only
          if (/^\.|~$/.test(name) || (!isSelected && (entry.isFile() || only !== undefined))) return
          const path = join(directory, name)
          try {
            const stats = await stat(path, { bigint: true })
            if (stats.isDirectory() && only === undefined) return await walk(path, `${prefix}${name}/`)
            if (!stats.isFile() || !isSelected) return
            if (entry.isSymbolicLink()) targets.push(await realpath(path))
            // Of several names, the same one must win each time.
            const rank = Number(entry.isSymbolicLink()) + path
            const key = keyOf(stats)
            if (rank <= (listing.files.get(key)?.rank ?? rank)) listing.files.set(key, { path, stats, rank })
          } catch (error) {
            if ((error as { code?: string }).code !== 'ENOENT')
              listing.errors.set(path, { error, isNeeded: isSelected || hadFiles(path) })
          }
        }),
      )
    }
    const tryWalk = (path: string, only?: string) =>
      walk(path, '', only).catch(error => listing.errors.set(path, { error, isNeeded: true }))
    await tryWalk(this.#root)
    // The target of a link is rotated in its own folder.
    await Promise.all([...new Set(targets)].map(target => tryWalk(dirname(target), basename(target))))
    this.close(visited)
    return listing
  }

  /** Resolves with the paths that were written to, or with undefined if the folder must be listed. */
  async changes(earliest: number, latest: number, signal: AbortSignal): Promise<Set<string> | undefined> {
    // A busy file is read ten times a second. The first write after a quiet time is read at once.
    await sleep(100, undefined, { signal })
    for (;;) {
      signal.throwIfAborted()
      const waitMs = (this.#hasNewNames ? Math.min(earliest, latest) : latest) - systemClock.monotonic()
      if (waitMs <= 0) return undefined
      const written = this.#written
      if (written.size > 0) {
        this.#written = new Set()
        return written
      }
      const woken = new AbortController()
      const wake = () => woken.abort()
      this.#wake = wake
      signal.addEventListener('abort', wake)
      await sleep(waitMs, undefined, woken).catch(() => undefined)
      this.#wake = undefined
      signal.removeEventListener('abort', wake)
    }
  }

  close(except?: ReadonlySet<string>): void {
    for (const [key, watcher] of this.#watchers) {
      if (except?.has(key)) continue
      watcher.close()
      this.#watchers.delete(key)
    }
  }

  #selects(path: string): boolean {
    return path.search(this.#match) >= 0 || unrotated(path).search(this.#match) >= 0
  }

  /** Events only shorten the wait, so a folder that cannot be watched is no error. */
  #watch(key: string, directory: string): void {
    try {
      const watcher = watch(directory, (event, name) => {
        if (event === 'change' && name) this.#written.add(join(directory, name))
        else this.#hasNewNames = true
        this.#wake?.()
      })
      this.#watchers.set(key, watcher)
      watcher.on('error', () => this.#watchers.delete(key))
    } catch {}
  }
}
