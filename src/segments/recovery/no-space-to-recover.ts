import { WalError } from '../../core/errors.js'
import type { TailCut } from './tail.js'

/** A header, and both slots of the manifest, which take new space where the file system copies on write. */
const RECOVERY_BYTES = 3 * 4096

/** What an opening rejects with whose recovery finds no space: it says how much that needs. */
export function noSpaceToRecover(directory: string, { copied }: TailCut, cause: unknown): WalError {
  const bytes = copied.reduce((sum, { offset, end }) => sum + end - offset, RECOVERY_BYTES)
  const message = `There is no space to open the log in ${directory}: recovery needs ${bytes} bytes; nothing was changed. Free as many, or let trimWal remove old segments, and open it again.`
  return new WalError('WAL_NO_SPACE', message, { cause })
}
