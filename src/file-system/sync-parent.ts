import { dirname } from 'node:path'
import type { FileSystem } from './types.js'

/**
 * Makes the entry for `directory` durable by syncing its parent. Errors are ignored if `directory` is a mount point:
 * the entry already existed, and the parent may be unreadable or may not support fsync (squashfs).
 */
export async function syncParentDirectory(fs: FileSystem, directory: string): Promise<void> {
  const parent = dirname(directory)
  try {
    await fs.syncDirectory(parent)
  } catch (error) {
    const [inner, outer] = (await fs.identify?.([directory, parent])) ?? []
    if (inner === undefined || outer === undefined || inner.device === outer.device) throw error
  }
}
