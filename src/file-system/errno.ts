/** The negative errno of a system error, or 0. `error.code` is not enough, because Node has no name for EDQUOT. */
export function errnoOf(error: unknown): number {
  const errno = (error as { errno?: unknown } | null)?.errno
  return typeof errno === 'number' ? errno : 0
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
