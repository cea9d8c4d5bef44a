import type { File, FileSystem } from '../../common/backend/file-system.js'
import { renameFile } from '../../file-system/rename.js'
import { createTempFile } from '../../file-system/temp-file.js'
import { bestEffort } from '../../util/promises.js'

/**
 * Writes a file that can be rebuilt from the segments. The rename keeps concurrent readers from seeing a partial file.
 * It is not synced; checksums detect corruption after power loss.
 */
export async function writeCache(
  fs: FileSystem,
  { path, temporary }: { path: string; temporary: string },
  fill: (file: File) => Promise<void>,
): Promise<void> {
  const existing = await fs.stat(path)
  // The rename would replace a symbolic link or FIFO that the log did not create.
  if (existing !== undefined && existing.kind !== 'file') throw new Error(`${path} exists and is not a regular file`)
  const file = await createTempFile(fs, temporary)
  try {
    await fill(file).finally(() => file.close())
    await renameFile(fs, file.path, path)
  } catch (error) {
    await bestEffort(fs.unlink(file.path)) // Otherwise deleted by the next open.
    throw error
  }
}
