import { removeIfExists } from './remove-file.js'
import type { File, FileSystem } from './types.js'

/** So many names are tried before what stands there is somebody's doing. */
const NAMES = 100

/**
 * Creates a file under a temporary name, one that ends with `.tmp`; the file says which name it got. A file that an interrupted
 * operation left there gives way. Whatever else bears the name (a directory, a link, a pipe) was not made here and stays; then it is
 * `<name>~2.tmp`, and so on.
 */
export async function createTempFile(fs: FileSystem, path: string): Promise<File> {
  for (let n = 1; ; n++) {
    const name = n === 1 ? path : path.replace(/\.tmp$/, `~${n}.tmp`)
    const file = await createOver(fs, name, n === NAMES)
    if (file !== undefined) return file
  }
}

/** Undefined where something stands in the way that is no file. */
async function createOver(fs: FileSystem, path: string, isLast: boolean): Promise<File | undefined> {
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
