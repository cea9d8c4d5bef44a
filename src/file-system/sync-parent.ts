import { dirname } from 'node:path'
import type { FileSystem } from '../common/backend/file-system.js'
import { withoutOverrides } from '../util/overrides.js'
import { bestEffort, succeeds } from '../util/promises.js'
import { ignoreExisting } from './errno.js'
import { prepareDirectorySync, syncDirectory } from './sync-directory.js'

/**
 * Makes the entry for `directory` durable by syncing its parent. Errors are ignored if `directory` is a mount point:
 * the entry already existed, and the parent may be unreadable or may not support fsync (squashfs).
 */
export async function syncParentDirectory(fs: FileSystem, directory: string): Promise<void> {
  const parent = dirname(directory)
  try {
    await syncDirectory(fs, parent)
  } catch (error) {
    const [inner, outer] = (await fs.identify?.([directory, parent])) ?? []
    if (inner === undefined || outer === undefined || inner.device === outer.device) throw error
  }
}

const CANNOT_SYNC: ReadonlySet<unknown> = new Set([
  'EACCES',
  'EPERM',
  'EROFS',
  'EINVAL',
  'ENOTSUP',
  'ERR_ACCESS_DENIED',
])

/**
 * Handles an error from syncing names that this process has only found. Their directory may be unreadable or on a
 * read-only mount, which is no reason to refuse them. A sync that was tried and has failed is rethrown.
 */
export function ignoreCannotSync(error: unknown): void {
  if (!CANNOT_SYNC.has((error as NodeJS.ErrnoException).code)) throw error
}

/** The calls of `makeDirectory` that are in flight, by path. */
const callsByFileSystem = /* @__PURE__ */ new WeakMap<FileSystem, Map<string, Promise<void>>>()

/**
 * Like `mkdir -p`, but durable. Each directory is synced into its parent before the next one is created. So if an
 * earlier call was killed, only the deepest directory that exists can lack that sync, and this call repeats it.
 */
export async function makeDirectory(fs: FileSystem, path: string): Promise<void> {
  const key = withoutOverrides(fs)
  const calls = callsByFileSystem.get(key) ?? new Map<string, Promise<void>>()
  callsByFileSystem.set(key, calls)

  // If another call's fsync fails, it must remove the directory before this one finds it and trusts a second fsync.
  while (calls.has(path)) if (await succeeds(calls.get(path)!)) return
  const call = createAndSync(fs, path).finally(() => calls.delete(path))
  calls.set(path, call)
  await call
}

async function createAndSync(fs: FileSystem, path: string): Promise<void> {
  const parent = dirname(path)
  if (parent === path) return
  if ((await fs.stat(path)) !== undefined) return syncParentDirectory(fs, path).catch(ignoreCannotSync)

  await makeDirectory(fs, parent)
  await createDirectoryDurably(fs, path)
}

/** Creates a directory whose parent is durable, and syncs its name. */
export async function createDirectoryDurably(fs: FileSystem, path: string): Promise<void> {
  const syncName = prepareDirectorySync(fs, dirname(path))
  // Another process may have created it concurrently.
  await fs.createDirectory(path).catch(ignoreExisting)
  try {
    await syncName()
  } catch (error) {
    // A second fsync would prove nothing, so let the next call create it again. This removes only an empty directory.
    await bestEffort(fs.removeDirectory?.(path))
    throw error
  }
}
