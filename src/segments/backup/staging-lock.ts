import type { FileLock, FileSystem } from '../../common/backend/file-system.js'
import { succeeds } from '../../util/promises.js'

export interface StagingLock {
  /** False if the system has no kernel locks. A backup must work there too. */
  readonly isExclusive: boolean
  /** Also deletes the file. Never rejects, because a file that stays behind excludes nobody. */
  release(): Promise<void>
}

/**
 * Takes the kernel lock of a staging directory. The file is beside the directory, because Windows cannot rename a
 * directory that has an open file. Resolves to 'held' if another run has it, or to 'occupied' if it is not a lock file.
 */
export async function lockStaging(fs: FileSystem, directory: string): Promise<StagingLock | 'held' | 'occupied'> {
  const path = `${directory}.lock`
  const removeFile = async () => void (await succeeds(fs.unlink(path)))

  let lock: FileLock | undefined
  try {
    // Locking empties the file and releasing deletes it. A run leaves only an empty file, so anything else is not ours.
    const found = await fs.stat(path)
    if (found !== undefined && (found.kind !== 'file' || found.size > 0)) return 'occupied'
    lock = await fs.lock(path, '')
  } catch (error) {
    // An I/O error has an errno. Any other means that locks are not supported, or that the runtime forbids them.
    if ((error as NodeJS.ErrnoException).errno === undefined) return { isExclusive: false, release: removeFile }
    throw error
  }
  if (lock === undefined) return 'held'

  return {
    isExclusive: true,
    async release() {
      // After the release, the file may be the next run's lock, and deleting it would let a third run in.
      // Windows refuses to delete a locked file, so the opposite order is both necessary and safe there.
      if (!fs.cannotReadLockedFile) await removeFile()
      await succeeds(lock.release())
      if (fs.cannotReadLockedFile) await removeFile()
    },
  }
}
