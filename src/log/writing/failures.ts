import { reasonOf, WalError } from '../../core/errors.js'
import { isInvariantViolation } from './invariant.js'
import { isFailure, SyncFailure } from './sync-failure.js'

/** What everybody gets once a call failed while the log was `doing` something. */
export function failureOf(error: unknown, doing: string, directory: string): WalError {
  if (isInvariantViolation(error)) return error
  const cause = error instanceof SyncFailure ? error.cause : error
  if (isFailure(cause)) return cause
  const message = `${reasonOf(cause)} while ${doing} in ${directory}. Which of the last entries were stored is unknown: close the log, open it again and look at lastIndex.`
  return new WalError('WAL_FAILED', message, { cause })
}

/** An error that says that something was refused, with nothing changed; every other one leaves a write or a sync in doubt. */
export function isRefusal(error: unknown): error is WalError {
  return error instanceof WalError && !isInvariantViolation(error) && !isFailure(error)
}

/** Everything acknowledged is durable; only the note that the log ended in order found no space. The next opening does without. */
export function notInOrder(directory: string, cause: unknown): WalError {
  const message = `The log in ${directory} is closed, but there was no space to note that it ended in order. Nothing acknowledged is lost; its next opening recovers it.`
  return new WalError('WAL_NO_SPACE', message, { cause })
}
