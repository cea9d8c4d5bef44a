import type { FileSystem } from '../common/backend/file-system.js'
import { isMissing } from './errno.js'

/** Unlinks `path`. Resolves to false if it did not exist. */
export async function removeIfExists(fs: FileSystem, path: string): Promise<boolean> {
  try {
    await fs.unlink(path)
    return true
  } catch (error) {
    if (isMissing(error)) return false
    throw error
  }
}

/**
 * Unlinks `path` only if it is a regular file, and resolves to whether it did. The log never creates directories,
 * symbolic links or FIFOs under its file names, so it does not delete them.
 */
export async function removeFile(fs: FileSystem, path: string): Promise<boolean> {
  return (await fs.stat(path))?.kind === 'file' && removeIfExists(fs, path)
}
