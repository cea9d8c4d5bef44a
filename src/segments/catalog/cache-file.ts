import { createTempFile } from '../../file-system/temp-file.js'
import { writeFully } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'

/**
 * Writes a file that the log can do without. Never synced: what a power cut leaves of it is known by its checksums. It gets its name when
 * it is whole, so that nobody meets half of it while a writer lives.
 */
export async function writeCache(
  fs: FileSystem,
  { path, temporary }: { path: string; temporary: string },
  bytes: Uint8Array,
): Promise<void> {
  const there = await fs.stat(path)
  // A rename would put it in the place of a link or a pipe.
  if (there !== undefined && there.kind !== 'file') throw new Error(`what is there under the name ${path} is no file`)
  const file = await createTempFile(fs, temporary)
  try {
    await writeFully(file, bytes, 0).finally(() => file.close())
    await fs.rename(file.path, path)
  } catch (error) {
    await fs.unlink(file.path).catch(() => undefined) // The next opening removes it, and the first error is the one to tell.
    throw error
  }
}
