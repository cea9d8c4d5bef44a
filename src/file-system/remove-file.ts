import { isMissing } from './errno.js'
import type { FileSystem } from './types.js'

/** Removes a name. Resolves with false where somebody else has done it already. */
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
 * Removes a file that the log can do without, where there is one. Whatever else bears its name (a directory, a link, a pipe) was not
 * made here and stays. Resolves with whether there was a file.
 */
export async function removeFile(fs: FileSystem, path: string): Promise<boolean> {
  return (await fs.stat(path))?.kind === 'file' && removeIfExists(fs, path)
}
