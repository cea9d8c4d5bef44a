import { invariantViolation, WalError, type WalErrorDetails } from '../../core/errors.js'

/** What a log gets that finds itself in a state that its own rules exclude: it stops rather than write on in it. */
export function breach(directory: string, found: string, where: WalErrorDetails): WalError {
  return invariantViolation(`In the log in ${directory} ${found}.`, where)
}

export function isInvariantViolation(error: unknown): error is WalError {
  return error instanceof WalError && error.code === 'WAL_INTERNAL'
}
