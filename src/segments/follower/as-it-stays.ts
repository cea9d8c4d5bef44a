import { WalError } from '../../core/errors.js'
import { Inconsistent, NewerMissing, OlderState } from './view.js'

/**
 * What a follower tells of an error that did not pass. Beside a writer files that do not fit together do so soon after: those that
 * never do are damage, at the first look and at any later one.
 */
export function asItStays(directory: string, error: unknown): unknown {
  if (error instanceof NewerMissing || error instanceof OlderState) return error.cause
  return error instanceof Inconsistent ? neverFits(directory, error) : error
}

function neverFits(directory: string, { message, cause }: Inconsistent): WalError {
  const text = `The files of the log in ${directory} do not fit together: ${message}. Is one of them from another time? See verifyWal.`
  return new WalError('WAL_CORRUPT', text, { kind: 'manifest', cause })
}
