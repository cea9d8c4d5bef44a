/** On Windows, libuv numbers errors from -4095 to about -4000. These are the ones that the log acts on. */
const FROM_WINDOWS: Record<string, number> = {
  EPERM: -1,
  EACCES: -13,
  EEXIST: -17,
  EXDEV: -18,
  EISDIR: -21,
  EINVAL: -22,
  ENFILE: -23,
  EMFILE: -24,
  EFBIG: -27,
  ENOSPC: -28,
  EMLINK: -31,
  ENOSYS: -38,
  ENOTSUP: -95,
}

/** The negative Unix errno of a system error, or 0. `error.code` is not enough, because Node has no name for EDQUOT. */
export function errnoOf(error: unknown): number {
  const { errno, code = '' } = (error ?? {}) as NodeJS.ErrnoException
  if (typeof errno !== 'number') return 0
  return errno < -4000 ? (FROM_WINDOWS[code] ?? errno) : errno
}

const EMFILE = -24
const ENFILE = -23
const EFBIG = -27
const ENOSPC = -28
/** Linux and macOS values. */
const EDQUOT: ReadonlySet<number> = new Set([-122, -69])

/** True for a full disk, an exceeded quota or the file size limit. */
export function isNoSpace(error: unknown): boolean {
  const errno = errnoOf(error)
  return errno === ENOSPC || errno === EFBIG || EDQUOT.has(errno)
}

/** True if this file cannot grow. There may still be space for another file. */
export function isFileTooBig(error: unknown): boolean {
  return errnoOf(error) === EFBIG
}

export function isOutOfDescriptors(error: unknown): boolean {
  const errno = errnoOf(error)
  return errno === EMFILE || errno === ENFILE
}

export function isMissing(error: unknown): boolean {
  return (error as NodeJS.ErrnoException | null)?.code === 'ENOENT'
}

/** For `catch()`: turns ENOENT into undefined. */
export function ignoreMissing(error: unknown): undefined {
  if (!isMissing(error)) throw error
}

/** Like `ignoreMissing`, but also for a path that leads through a file. */
export function ignoreAbsent(error: unknown): undefined {
  if ((error as NodeJS.ErrnoException | null)?.code !== 'ENOTDIR') ignoreMissing(error)
}

/** For `catch()`: turns EEXIST into undefined. */
export function ignoreExisting(error: NodeJS.ErrnoException): void {
  if (error.code !== 'EEXIST') throw error
}

/** Values of `error.syscall` for a failed sync, from Node and from the simulated file system. */
const SYNCS: ReadonlySet<string> = new Set(['fsync', 'fdatasync', 'sync', 'syncDirectory'])

/** Like `isNoSpace`, but false for a failed sync, which may have lost earlier changes. */
export function isNoSpaceToWrite(error: unknown): boolean {
  return isNoSpace(error) && !SYNCS.has((error as NodeJS.ErrnoException).syscall ?? '')
}
