// Follows every file of a folder, and frees the producers of files that are gone, because a log can have only 1,024.
import { open, readdir, readlink } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Wal } from 'walrus-wal'
import { type FollowOptions, followFile, identify } from './follow-file.js'

export interface FolderOptions<T> extends FollowOptions<T> {
  /** The names of the files, before and after rotation. It must not match compressed files. */
  match: RegExp
  /** Receives the error of a file that cannot be followed, once for as long as it lasts. Each scan tries the file again. */
  onError(error: unknown, path: string): void
  /** The pause between two scans. Default: 1000. */
  intervalMs?: number
  /** A file is gone for good once this many scans have missed it. If it returns after that, it is stored again. Default: 3600. */
  forgetAfterScans?: number
}

/** Scans the folder until `signal` aborts. Rejects if the folder cannot be listed, or if the log fails or closes. */
export async function followFolder<T>(wal: Wal<T>, folder: string, options: FolderOptions<T>): Promise<void> {
  const { match, onError, signal, intervalMs = 1000 } = options
  const list = async () => (await readdir(folder)).filter(name => name.match(match)).map(name => join(folder, name))
  const misses = new Map<string, number>()
  let reported = new Set<string>()

  while (!signal?.aborted) {
    const failures = new Set<string>()
    for (const path of await list()) {
      await followFile(wal, path, options).catch(async error => {
        if (signal?.aborted) return
        // The next scan finds a renamed file, but a dangling symbolic link stays unreadable.
        if (error.code === 'ENOENT' && !(await readlink(path).catch(() => false))) return
        if (error.code === 'WAL_FAILED' || error.code === 'WAL_CLOSED') throw error
        const failure = `${path}: ${error.message.replace(/\d/g, '')}` // Another offset is not another failure.
        if (!reported.has(failure)) onError(error, path)
        failures.add(failure)
      })
    }
    reported = failures

    await forgetMissing(wal, await list(), misses, options)
    await sleep(intervalMs, undefined, { signal }).catch(() => {})
  }
}

/** A file that is renamed during a scan can escape it, so one miss proves nothing. */
async function forgetMissing<T>(wal: Wal<T>, paths: string[], misses: Map<string, number>, options: FolderOptions<T>) {
  const { source, forgetAfterScans = 3600 } = options
  // An empty folder may be a volume that is not mounted, and a file that cannot be read may be any of ours.
  const present = await idsOf(paths, options).catch(() => undefined)
  if (paths.length === 0 || present === undefined) return

  for (const { id } of await wal.producers()) {
    if (id.slice(0, id.lastIndexOf(':')) !== source) continue
    const count = present.has(id) ? 0 : (misses.get(id) ?? 0) + 1
    misses.set(id, count)
    // A full log cannot store the deletion, so that is left to a later scan.
    if (count < forgetAfterScans || wal.status === 'paused') continue
    await wal.deleteProducer(id)
    misses.delete(id)
  }
}

async function idsOf<T>(paths: string[], options: FolderOptions<T>): Promise<Set<string | undefined>> {
  const ids = new Set<string | undefined>()
  for (const path of paths) {
    const file = await open(path)
    try {
      ids.add((await identify(file, (await file.stat()).size, options)).id)
    } finally {
      await file.close()
    }
  }
  return ids
}
