import { withOverrides } from './guarded.js'
import type { File, FileSystem } from './types.js'

const originals = new WeakMap<FileSystem, FileSystem>()

/** Returns the shared file system underneath any per-log wrappers, for use as a cache key. */
export function unwrap(fs: FileSystem): FileSystem {
  return originals.get(fs) ?? fs
}

/** Records that `outer` wraps `inner`, so that `unwrap` can find the original. */
export function registerWrapper(outer: FileSystem, inner: FileSystem): FileSystem {
  originals.set(outer, unwrap(inner))
  return outer
}

/**
 * Wraps `fs` so that new files get `fileMode` and new directories the matching search permissions. Some file systems
 * ignore modes; `onIgnored` is called for the first file that ends up with a different one.
 */
export function withFileMode(
  fs: FileSystem,
  fileMode: number,
  onIgnored: (path: string, mode: number) => void,
): FileSystem {
  let isReported = false
  const checkMode = (path: string, file: File | undefined) => {
    const mode = file?.identify?.().permissions
    if (isReported || mode === undefined || mode === fileMode) return
    isReported = true
    onIgnored(path, mode)
  }
  const wrap = (inner: FileSystem): FileSystem => {
    const overrides: Partial<FileSystem> = {
      async open(path, mode, options) {
        if (mode !== 'create') return inner.open(path, mode, options)
        const file = await inner.open(path, mode, { ...options, permissions: fileMode })
        checkMode(path, file)
        return file
      },
      createDirectory: path => inner.createDirectory(path, { permissions: directoryModeFor(fileMode) }),
      lock: (path, owner, options) => inner.lock(path, owner, { ...options, permissions: fileMode }),
    }
    if (inner.writerThread !== undefined)
      overrides.writerThread = async options => {
        const thread = await inner.writerThread!(options)
        return { ...thread, fs: wrap(thread.fs) }
      }
    return registerWrapper(withOverrides(inner, overrides), fs)
  }
  return wrap(fs)
}

/** Like `withFileMode`, using the mode of the file at `path`. Returns `fs` if that mode is unknown. */
export async function withModeOf(fs: FileSystem, path: string): Promise<FileSystem> {
  const file = await fs.open(path, 'read').catch(() => undefined) // Reported when the file is read.
  if (file === undefined) return fs
  const permissions = await Promise.resolve(file.identify?.().permissions).finally(() => file.close())
  // The owner must be able to write the copy even if the original is read-only.
  return permissions === undefined ? fs : withFileMode(fs, permissions | 0o600, () => undefined)
}

/** Adds search permission wherever `fileMode` grants read permission. */
function directoryModeFor(fileMode: number): number {
  return fileMode | ((fileMode & 0o444) >> 2)
}
