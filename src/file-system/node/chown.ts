import type { FileAccess } from '../../common/backend/file-system.js'
import { builtin } from '../../util/builtins.js'
import { tryGet } from '../../util/try-get.js'

const nodeFs = builtin('fs')

/** Sets the owner of a new file. Uses the descriptor, because the path is in a directory that its owner can modify. */
export function setOwner(fd: number, user: FileAccess['user']): void {
  try {
    if (user !== undefined) nodeFs.fchownSync(fd, user.uid, user.gid)
  } catch (error) {
    ignoreUnsupported(error as NodeJS.ErrnoException)
  }
}

/** File systems without owners or permission bits may reject chown and chmod. */
export function ignoreUnsupported(error: NodeJS.ErrnoException): void {
  if (error.code !== 'EPERM' && error.code !== 'ENOTSUP' && error.code !== 'ENOSYS') throw error
}

/** Undefined on Windows, and on Deno without --allow-sys. */
export function effectiveUid(): number | undefined {
  return tryGet(() => process.geteuid?.())
}
