import { readFileSync, realpathSync, statfsSync } from 'node:fs'
import type { DirectIo } from '../types.js'
import { MAGIC } from './magic.js'
import { mountAt } from './mounts.js'

/**
 * The effect of O_DIRECT | O_DSYNC by statfs(2) magic number. Unlisted file systems count as 'cached', because most
 * accept the flags and still use the page cache.
 */
const BY_MAGIC: ReadonlyMap<number, DirectIo> = new Map([
  [MAGIC.ext, 'direct'],
  [MAGIC.xfs, 'direct'],
  [MAGIC.fuse, 'unsynced'], // O_DSYNC sends no fsync to a FUSE server that uses direct_io.
])
/** Other platforms have no magic numbers, so try direct I/O and let open(2) reject it. */
const NON_LINUX: DirectIo = 'direct'

/** Classifies direct I/O on the file system of `path`. Returns 'cached' if detection fails. */
export function directIoAt(path: string): DirectIo {
  if (process.platform !== 'linux') return NON_LINUX
  try {
    return classifyDirectIo(
      statfsSync(path).type,
      () => readFileSync('/proc/self/mountinfo', 'utf8'),
      () => realpathSync(path),
    )
  } catch {
    return 'cached'
  }
}

/** True if the mount may buffer writes until fsync. Runs on every open, so it avoids reading the mount table. */
export function isUnsyncedAt(path: string): boolean {
  try {
    return process.platform === 'linux' && BY_MAGIC.get(statfsSync(path).type) === 'unsynced'
  } catch {
    return false
  }
}

/** The pure part of `directIoAt`. `mounts` returns /proc/self/mountinfo and is called only for ext file systems. */
export function classifyDirectIo(magic: number, mounts: () => string, path: () => string): DirectIo {
  const known = BY_MAGIC.get(magic) ?? 'cached'
  const journalsData = magic === MAGIC.ext && mountAt(mounts(), path())?.superOptions.includes('data=journal')
  return journalsData ? 'cached' : known
}
