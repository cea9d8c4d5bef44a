/** Linux errno values. */
const ERRNO = {
  EPERM: 1,
  ENOENT: 2,
  EIO: 5,
  EBADF: 9,
  EAGAIN: 11,
  ENOMEM: 12,
  EACCES: 13,
  EEXIST: 17,
  EXDEV: 18,
  ENOTDIR: 20,
  EISDIR: 21,
  EINVAL: 22,
  ENFILE: 23,
  EMFILE: 24,
  EFBIG: 27,
  ENOSPC: 28,
  EROFS: 30,
  EMLINK: 31,
  ENAMETOOLONG: 36,
  ENOLCK: 37,
  ENOTEMPTY: 39,
  ELOOP: 40,
  ENOTSUP: 95,
} as const

export type ErrnoName = keyof typeof ERRNO

/** Creates an error shaped like those of `node:fs`: negative `errno`, `code`, `syscall` and `path`. */
export function errnoError(failure: ErrnoName | number, syscall: string, path: string): NodeJS.ErrnoException {
  const errno = typeof failure === 'number' ? failure : -ERRNO[failure]
  const code = NAMES.get(errno) ?? `Unknown system error ${errno}`
  return Object.assign(new Error(`${code}: ${syscall} '${path}' (simulated)`), { errno, code, syscall, path })
}

const NAMES = new Map<number, string>(Object.entries(ERRNO).map(([name, value]) => [-value, name]))

/** The error for any operation after a simulated power loss or kill. */
export function crashedError(path: string): Error {
  return Object.assign(new Error(`SIM_CRASHED: cannot access '${path}' after a simulated crash`), {
    code: 'SIM_CRASHED',
    path,
  })
}

/** The error for a call that a real file system would accept, with an undefined result. */
export function misuseError(reason: string, path: string): Error {
  return Object.assign(new Error(`SIM_MISUSE: ${reason}, '${path}'`), { code: 'SIM_MISUSE', path })
}
