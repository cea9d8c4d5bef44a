/*
 * Whoever can write the folder of a temporary directory can give its name to any other directory there. So the name proves
 * nothing, and all work happens one level below, in SCRATCH_NAME. Nothing else is ever deleted with its contents.
 */
import { succeeds } from '../util/promises.js'
import { SCRATCH_NAME } from './root.js'
import type { FileSystem } from './types.js'

/** Creates `path`, and resolves to the directory to work in. */
export async function createScratch(fs: FileSystem, path: string): Promise<string> {
  await fs.createDirectory(path)
  await fs.createDirectory(`${path}/${SCRATCH_NAME}`)
  return `${path}/${SCRATCH_NAME}`
}

/** Fails with ENOTEMPTY if `path` is some other directory. A symbolic link is deleted, not followed. */
export function removeScratch(fs: FileSystem, path: string): Promise<void> {
  return removeTree(fs, path, [SCRATCH_NAME])
}

async function removeTree(fs: FileSystem, path: string, only?: string[]): Promise<void> {
  const found = await fs.stat(path)
  if (found?.kind !== 'directory') return found && fs.unlink(path)
  // An empty directory can go even if root would not enter it.
  if (fs.removeDirectory && (await succeeds(fs.removeDirectory(path)))) return
  for (const name of only ?? (await fs.list(path))) await removeTree(fs, `${path}/${name}`)
  await fs.removeDirectory?.(path)
}
