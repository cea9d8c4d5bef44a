import {
  closeSync,
  constants,
  fchmodSync,
  fdatasyncSync,
  fstatSync,
  ftruncate,
  ftruncateSync,
  lstatSync,
  openSync,
  readSync,
  writeSync,
} from 'node:fs'
import { promisify } from 'node:util'
import { WalError } from '../core/errors.js'
import { isMissing, isNoSpace } from './errno.js'
import { FlockError, flock } from './flock.js'
import { MAX_LOCK_TEXT_BYTES } from './lock-text.js'
import { isUnsyncedAt } from './node/direct-io.js'
import type { LockOptions } from './types.js'

/**
 * The one writer's lock is always the kernel's: it ends with the process, however that ends, so nothing is ever decided by a pid
 * or a time. One mechanism per platform, never two, because two kinds of lock do not see each other.
 *
 * Linux: flock(2), by a child process. macOS, BSD: open(2) takes the same lock. Windows: the file is opened with no sharing.
 */
type Outcome = { kind: 'held'; fd: number } | { kind: 'refused' }
/** How the lock's file is opened, or made. */
type How = { flags: number; permissions: number }
/** Whether the file was made by this opening of it. */
type Opened = { fd: number; isNew: boolean }

const truncateFd = promisify(ftruncate)

/** Of the BSD family and macOS; Node has no names for them. */
const BSD_O_NONBLOCK = 0x4
const BSD_O_EXLOCK = 0x20
/** libuv's UV_FS_O_EXLOCK on Windows: share mode 0. */
const WINDOWS_O_EXLOCK = 0x10000000

/** So often the file is another one by the time it is locked, before that is somebody's doing. */
const ATTEMPTS = 10
const FILE_MODE = 0o600
/** Left by whoever made the file and was not to take it: the next one is to be as careful. */
const NOBODY = '{}\n'

/**
 * Takes the lock and writes `owner` into the file; closing the descriptor is what frees it. Undefined when somebody else has it. Throws WAL_IO where no kernel lock can be had.
 */
export async function kernelLock(
  path: string,
  owner: string,
  { mayTake, permissions = FILE_MODE }: LockOptions = {},
): Promise<{ fd: number; empty(): Promise<void> } | undefined> {
  const taken = await takeNamed(path, permissions)
  if (taken === undefined) return undefined
  const { fd, isNew } = taken
  let text = owner
  try {
    // The umask may have taken something away.
    if (isNew && permissions !== FILE_MODE) setMode(fd, permissions)
    text = (await mayTake?.({ text: textIn(fd), isNew, inode: String(fstatSync(fd, { bigint: true }).ino) })) ?? owner
    ftruncateSync(fd, 0)
    writeSync(fd, text, 0)
    // A mount may keep what is written to itself until a sync: then another view of the same files would show a lock that nobody holds.
    if (isUnsyncedAt(path)) fdatasyncSync(fd)
  } catch (error) {
    // The text is for messages only: a full disk must not keep the log shut that has something to remove from it.
    if (!isNoSpace(error)) {
      if (isNew) leaveToNobody(fd)
      closeSync(fd)
      throw error
    }
  }
  return { fd, empty: () => empty(fd, text) }
}

function leaveToNobody(fd: number): void {
  try {
    writeSync(fd, NOBODY, 0)
  } catch {
    // A full disk, perhaps. Why the lock was not taken is what counts.
  }
}

/** An empty file says that nobody holds it, unless its text is somebody else's by now. */
async function empty(fd: number, owner: string): Promise<void> {
  if (textIn(fd) === owner) await truncateFd(fd, 0)
}

/** Where modes are not kept, other users cannot tell that somebody has the log; nobody else depends on it. */
function setMode(fd: number, permissions: number): void {
  try {
    fchmodSync(fd, permissions)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EPERM') throw error
  }
}

function textIn(fd: number): string {
  const bytes = Buffer.alloc(MAX_LOCK_TEXT_BYTES)
  return bytes.toString('utf8', 0, readSync(fd, bytes, 0, bytes.length, 0))
}

/**
 * Takes the lock of the file that has the name once it is locked: one that lost its name between being opened and being locked
 * excludes nobody.
 */
async function takeNamed(path: string, permissions: number): Promise<Opened | undefined> {
  for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
    const isNew = !isThere(path)
    const outcome = await takeLock(path, permissions)
    if (outcome.kind === 'refused') return undefined
    if (isNamed(path, outcome.fd)) return { fd: outcome.fd, isNew }
    closeSync(outcome.fd)
  }
  throw noLock(path, 'it was replaced again and again while it was being locked')
}

function isThere(path: string): boolean {
  try {
    lstatSync(path)
    return true
  } catch (error) {
    if (isMissing(error)) return false
    throw error
  }
}

function isNamed(path: string, fd: number): boolean {
  const held = fstatSync(fd, { bigint: true })
  const named = lstatSync(path, { bigint: true, throwIfNoEntry: false })
  return named !== undefined && named.dev === held.dev && named.ino === held.ino
}

async function takeLock(path: string, permissions: number): Promise<Outcome> {
  const flags = constants.O_RDWR | constants.O_CREAT | (constants.O_NOFOLLOW ?? 0)
  const how = { flags, permissions }
  switch (process.platform) {
    case 'linux':
    case 'android':
      return lockByFlock(path, how)
    case 'darwin':
    case 'freebsd':
    case 'openbsd':
    case 'netbsd':
      return lockByOpening(path, { ...how, flags: flags | BSD_O_EXLOCK | BSD_O_NONBLOCK }, ['EAGAIN', 'EWOULDBLOCK'])
    case 'win32':
      return lockByOpening(path, { ...how, flags: flags | WINDOWS_O_EXLOCK }, ['EBUSY'])
    default:
      throw noLock(path, `there is none for ${process.platform}`)
  }
}

function lockByOpening(path: string, { flags, permissions }: How, refusals: readonly string[]): Outcome {
  try {
    return { kind: 'held', fd: openSync(path, flags, permissions) }
  } catch (error) {
    const code = (error as NodeJS.ErrnoException).code
    if (code !== undefined && refusals.includes(code)) return { kind: 'refused' }
    if (code === 'ENOTSUP' || code === 'EOPNOTSUPP') throw noLock(path, 'its file system has no locks', error)
    throw error
  }
}

async function lockByFlock(path: string, { flags, permissions }: How): Promise<Outcome> {
  const fd = openSync(path, flags | constants.O_NONBLOCK, permissions)
  try {
    if (!fstatSync(fd).isFile()) throw noLock(path, 'it is not a regular file')
    if (await flock(fd)) return { kind: 'held', fd }
  } catch (error) {
    closeSync(fd)
    throw error instanceof FlockError ? noLock(path, error.message, error.cause) : error
  }
  closeSync(fd)
  return { kind: 'refused' }
}

function noLock(path: string, reason: string, cause?: unknown): WalError {
  const message = `Cannot take the kernel's lock on '${path}': ${reason}. Pass the option 'lock' to bring a lock of your own.`
  return new WalError('WAL_IO', message, { cause })
}
