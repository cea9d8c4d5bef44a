import type { File, FileSystem } from '../common/backend/file-system.js'
import { removeIfExists } from './remove-file.js'

const MAX_ATTEMPTS = 100

/**
 * Creates a file at `path`, which must end in `.tmp`, replacing any regular file left by an interrupted operation. If a
 * directory, symbolic link or FIFO has that name, it is left alone and `<name>~2.tmp`, `<name>~3.tmp` and so on are
 * tried. The returned file's `path` is the name that was used.
 */
export async function createTempFile(fs: FileSystem, path: string): Promise<File> {
  for (let n = 1; ; n++) {
    const name = n === 1 ? path : path.replace(/\.tmp$/, `~${n}.tmp`)
    const file = await createOrReplace(fs, name, n === MAX_ATTEMPTS)
    if (file !== undefined) return file
  }
}

/** Resolves to undefined if `path` exists and is not a regular file. */
async function createOrReplace(fs: FileSystem, path: string, isLast: boolean): Promise<File | undefined> {
  try {
    return await fs.open(path, 'create')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error
    const kind = (await fs.stat(path))?.kind ?? 'file'
    if (kind !== 'file' && isLast) throw error
    if (kind !== 'file') return undefined
    await removeIfExists(fs, path)
    return fs.open(path, 'create')
  }
}
