import type { FileSystem } from '../common/backend/file-system.js'

/**
 * Throws ELOOP if a subdirectory of a log is a symbolic link, which would let whoever can write the log's directory
 * reach files outside it. O_NOFOLLOW covers only the last part of a file's path, so the directory is checked by itself.
 */
export function assertNotLinkedSync(fs: FileSystem, directory: string): void {
  try {
    fs.openSync(directory).closeSync()
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ELOOP') throw error
  }
}

/** Like assertNotLinkedSync(), but does not block for an ordinary or missing directory. */
export async function assertNotLinked(fs: FileSystem, directory: string): Promise<void> {
  if ((await fs.stat(directory))?.kind === 'other') assertNotLinkedSync(fs, directory)
}
