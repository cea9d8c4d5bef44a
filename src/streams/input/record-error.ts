/* Separate from unstorable.ts, so that a bundle with only lines() does not include the codec. */
import { isRefusedResult } from '../../common/callbacks.js'
import { messageOf, WalError } from '../../common/errors.js'

export const RECORD_ERRORS: readonly unknown[] = ['WAL_INVALID_ENTRY', 'WAL_ENTRY_TOO_LARGE', 'WAL_BATCH_TOO_LARGE']

/** Returns the error for `onInvalid` if the record itself is at fault. Rethrows any other error. */
export function recordError(thrown: unknown): WalError {
  if (isRefusedResult(thrown)) throw thrown
  const code = (thrown as { code?: unknown } | undefined)?.code
  if (RECORD_ERRORS.includes(code)) return thrown as WalError

  // A number for a text() log, or as a key, is a TypeError for append(). In a stream, it is one more bad record.
  if (code === 'ERR_INVALID_ARG_TYPE') return new WalError('WAL_INVALID_ENTRY', messageOf(thrown), { cause: thrown })
  throw thrown
}
