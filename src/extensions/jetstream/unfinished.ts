import { WalError } from '../../common/errors.js'

/**
 * The encoding of a log until its restore is complete. A writer checks the encoding before it claims a log. So no program
 * can start on a part of the entries, and a restore cannot fence a program.
 */
export const UNFINISHED = 'none until "walrus-wal restore" has finished'

/** Comes before the comparison of encodings, whose advice would be to open the log with the stored one. */
export function assertRestoreFinished(name: string, storedEncoding: string): void {
  if (storedEncoding !== UNFINISHED) return
  const message = `The restore of ${name} is unfinished. If "walrus-wal restore" has stopped, run it again.`
  throw new WalError('WAL_MISMATCH', message)
}
