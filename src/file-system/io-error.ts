import { isError, reasonOf, WalError } from '../common/errors.js'
import { isMissing, isNoSpace } from './errno.js'
import { platformRules } from './platform.js'
import { isHeldOpen } from './rename.js'

/** Runs `work` and converts system errors to WAL_IO or WAL_NO_SPACE. Only for operations that are safe to retry. */
export async function withIoErrors<T>(action: string, path: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work()
  } catch (error) {
    throw ioError(action, path, error)
  }
}

/** Converts a system error from opening or reading to a WalError. WalErrors and TypeErrors pass through. */
export function ioError(action: string, path: string, error: unknown, effect = 'nothing was changed'): unknown {
  if (error instanceof WalError || !isError(error) || error.name === 'TypeError') return error
  if (isNoSpace(error)) {
    const message = `No disk space while ${action} ${path}; ${effect}. Free some space and try again.`
    return new WalError('WAL_NO_SPACE', message, { cause: error })
  }
  const code = (error as NodeJS.ErrnoException).code
  if (code === 'ERR_ACCESS_DENIED') return permissionModelError(action, path, error)
  const advice = adviceFor(error)
  return new WalError('WAL_IO', `${error.message} while ${action} ${path}; ${effect}. ${advice}`, { cause: error })
}

function adviceFor(error: NodeJS.ErrnoException): string {
  if (error.syscall === 'rename' && isHeldOpen(platformRules(), error))
    return 'Another program may have the file or directory open. Close it, or exclude the directory from antivirus scans.'
  return ADVICE[error.code ?? ''] ?? (isMissing(error) ? 'Check that it exists.' : 'See error.cause for details.')
}

/** Explains a denial by `node --permission`. No flag allows fsync, so a log cannot be written in that mode. */
function permissionModelError(action: string, path: string, error: Error & { permission?: string }): WalError {
  const advice = /fsync|fdatasync/.test(error.message)
    ? 'The permission model always denies fsync, so run the writer without --permission. followWal, inspectWal and verifyWal work with it.'
    : 'Grant access with --allow-fs-read, --allow-fs-write or --allow-child-process (for the lock).'
  const permission = error.permission ? ` (${error.permission})` : ''
  const message = `Node.js --permission denied a call${permission} while ${action} ${path}: ${reasonOf(error)}. ${advice}`
  return new WalError('WAL_IO', message, { cause: error })
}

const ADVICE: Record<string, string> = {
  EACCES: 'Check its owner and mode.',
  EPERM: 'Check its owner and mode.',
  EIO: 'Check the volume with dmesg. If it works and the error persists, run "walrus-wal verify" to look for a bad block.',
  EROFS: 'The file system is read-only. Mount it read-write, or read the log with followWal.',
  ENOTDIR: 'A log is a directory. Pass the path of an existing or new directory.',
  EMFILE: 'The process has too many open files. Raise the limit (ulimit -n).',
  ENFILE: 'The system has too many open files. Raise the limit (fs.file-max).',
  EAGAIN: 'The process limit was reached. Raise it (ulimit -u).',
  EEXIST: 'Another process created the file. Check for a second writer or a tool that copies files there.',
  ELOOP:
    'Log files must not be symbolic links. Replace the link with the file. If it is a directory above them, and you trust the link, pass its real path. As root, first read walrus-wal/SECURITY.md#running-as-root',
}
