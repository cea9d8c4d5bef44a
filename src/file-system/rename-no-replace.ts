import { dirname } from 'node:path'
import { errnoOf } from './errno.js'
import type { FileSystem } from './types.js'

/** EPERM, EACCES, EXDEV, EMLINK, ENOSYS, ENOTSUP: of Linux, and where they differ of macOS. */
const NO_LINKS: ReadonlySet<number> = new Set([-1, -13, -18, -31, -38, -78, -95, -45])
const EEXIST = -17

/**
 * Gives a finished file its real name, and never takes that of another: EEXIST where one is there. A rename would replace that one,
 * be it of another log by now. The link is the point at which the file is there; its first name goes afterwards. Where there are no
 * links, or where a mount makes of each a file of its own (sshfs 3.7, mergerfs 2.33: another inode, and what is open is no longer what
 * the name says), the name is looked at before the file is renamed.
 */
export async function renameNoReplace(fs: FileSystem, temporary: string, path: string): Promise<void> {
  try {
    await fs.link(temporary, path)
  } catch (error) {
    if (errnoOf(error) === EEXIST && (await isSameFile(fs, temporary, path))) return removeName(fs, temporary)
    if (!NO_LINKS.has(errnoOf(error))) throw error
    return renameIfFree(fs, temporary, path)
  }
  if (!isInUserSpace(fs, dirname(path)) || (await isSameFile(fs, temporary, path))) return removeName(fs, temporary)
  await fs.unlink(path)
  await renameIfFree(fs, temporary, path)
}

async function renameIfFree(fs: FileSystem, temporary: string, path: string): Promise<void> {
  if ((await fs.stat(path)) !== undefined) throw alreadyThere(path)
  await fs.rename(temporary, path)
}

/** Asked once of a directory: a log's files are published there again and again. */
const askedOf = new WeakMap<FileSystem, Map<string, boolean>>()

function isInUserSpace(fs: FileSystem, directory: string): boolean {
  const asked = askedOf.get(fs) ?? new Map<string, boolean>()
  askedOf.set(fs, asked)
  const known = asked.get(directory) ?? fs.directIo?.(directory) === 'unsynced'
  asked.set(directory, known)
  return known
}

/** A link that was made may be answered with EEXIST where a network file system asked twice. */
async function isSameFile(fs: FileSystem, a: string, b: string): Promise<boolean> {
  const [one, other] = (await fs.identify?.([a, b])) ?? []
  return one !== undefined && other !== undefined && one.device === other.device && one.inode === other.inode
}

/**
 * A name too many harms nobody: the next publication and the next opening take it away. A file system that copies on write may have
 * no space for taking one away just then, hence the second try.
 */
async function removeName(fs: FileSystem, temporary: string): Promise<void> {
  const remove = () => fs.unlink(temporary)
  await remove()
    .catch(remove)
    .catch(() => undefined)
}

function alreadyThere(path: string): NodeJS.ErrnoException {
  const message = `EEXIST: there is a file already, '${path}'`
  return Object.assign(new Error(message), { code: 'EEXIST', errno: EEXIST, path })
}
