import { dirname } from 'node:path'
import type { FileSystem } from '../common/backend/file-system.js'
import { bestEffort } from '../util/promises.js'
import { errnoOf } from './errno.js'
import { isHeldOpen, renameFile } from './rename.js'

/**
 * Errors that mean hard links are unavailable: EPERM, EACCES, EXDEV, EMLINK, ENOSYS and ENOTSUP (Linux and macOS). On
 * Windows, exFAT answers ERROR_INVALID_FUNCTION, which libuv reports as EISDIR.
 */
const NO_LINKS: ReadonlySet<number> = new Set([-1, -13, -18, -21, -31, -38, -78, -95, -45])
const EEXIST = -17

/**
 * Renames `temporary` to `path`, failing with EEXIST instead of replacing a file that may belong to another log.
 *
 * Node has no RENAME_NOREPLACE, so this uses link(2) and then unlinks the temporary name. It falls back to a non-atomic
 * stat and rename if hard links are unsupported, or if the mount gives each link its own inode number (sshfs 3.7,
 * mergerfs 2.33), which would make the open file appear to have been replaced.
 */
export async function renameNoReplace(fs: FileSystem, temporary: string, path: string): Promise<void> {
  try {
    await fs.link(temporary, path)
  } catch (error) {
    if (errnoOf(error) === EEXIST && (await isSameFile(fs, temporary, path))) return unlinkTemporary(fs, temporary)
    // An antivirus program that holds the new file can prevent the link too. The rename waits for it.
    if (!NO_LINKS.has(errnoOf(error)) && !isHeldOpen(fs, error)) throw error
    return renameIfAbsent(fs, temporary, path)
  }
  if (!isFuse(fs, dirname(path)) || (await isSameFile(fs, temporary, path))) return unlinkTemporary(fs, temporary)
  await fs.unlink(path)
  await renameIfAbsent(fs, temporary, path)
}

async function renameIfAbsent(fs: FileSystem, temporary: string, path: string): Promise<void> {
  if ((await fs.stat(path)) !== undefined) throw existsError(path)
  await renameFile(fs, temporary, path)
}

/** Cached per directory, because every rotation needs the answer. */
const fuseCache = new WeakMap<FileSystem, Map<string, boolean>>()

function isFuse(fs: FileSystem, directory: string): boolean {
  const byDirectory = fuseCache.get(fs) ?? new Map<string, boolean>()
  fuseCache.set(fs, byDirectory)
  const result = byDirectory.get(directory) ?? fs.isFuse?.(directory) === true
  byDirectory.set(directory, result)
  return result
}

/** A network file system can return EEXIST for a link that succeeded if the request was retransmitted. */
async function isSameFile(fs: FileSystem, a: string, b: string): Promise<boolean> {
  const [one, other] = (await fs.identify?.([a, b])) ?? []
  return one !== undefined && other !== undefined && one.device === other.device && one.inode === other.inode
}

/**
 * Best effort: the next rotation or open also deletes the temporary name. Retries once, because unlink can fail briefly
 * with ENOSPC on a copy-on-write file system.
 */
async function unlinkTemporary(fs: FileSystem, temporary: string): Promise<void> {
  const remove = () => fs.unlink(temporary)
  await bestEffort(remove().catch(remove))
}

function existsError(path: string): NodeJS.ErrnoException {
  const message = `EEXIST: file already exists, '${path}'`
  return Object.assign(new Error(message), { code: 'EEXIST', errno: EEXIST, path })
}
