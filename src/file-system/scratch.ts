/*
 * Whoever can write the folder of a temporary directory can give its name to any other directory there. So the name proves
 * nothing, and all work happens one level below, in SCRATCH_NAME. Nothing else is ever deleted with its contents.
 */

import type { FileSystem } from '../common/backend/file-system.js'
import { WalError } from '../common/errors.js'
import { succeeds } from '../util/promises.js'
import { SCRATCH_NAME } from './root.js'

/** Creates `path`, and resolves to the directory to work in. */
export async function createScratch(fs: FileSystem, path: string): Promise<string> {
  if ((await fs.stat(path)) !== undefined) {
    const message = `Cannot create the temporary directory ${path}: it exists and has unrelated contents. Move it away.`
    throw new WalError('WAL_IO', message)
  }
  await fs.createDirectory(path)
  await fs.createDirectory(`${path}/${SCRATCH_NAME}`)
  return `${path}/${SCRATCH_NAME}`
}

/** Deletes what createScratch() has made, and leaves any other file at or in `path`. A symbolic link is never followed. */
export async function removeScratch(fs: FileSystem, path: string): Promise<void> {
  const found = await fs.stat(path)
  if (found === undefined || found.kind === 'file') return
  if (found.kind !== 'directory') return fs.unlink(path)

  await removeTree(fs, `${path}/${SCRATCH_NAME}`)
  if ((await fs.list(path)).length === 0) await fs.removeDirectory?.(path)
}

async function removeTree(fs: FileSystem, path: string): Promise<void> {
  const found = await fs.stat(path)
  if (found === undefined) return
  if (found.kind !== 'directory') return fs.unlink(path)

  // An empty directory can go even if root would not enter it.
  if (fs.removeDirectory && (await succeeds(fs.removeDirectory(path)))) return
  for (const name of await fs.list(path)) await removeTree(fs, `${path}/${name}`)
  await fs.removeDirectory?.(path)
}
