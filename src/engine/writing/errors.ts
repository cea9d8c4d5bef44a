import { invariantViolation, reasonOf, WalError, type WalErrorDetails } from '../../common/errors.js'

/**
 * Wraps the error of an fsync, or of a rename whose effect is unknown. It always fails the log, even for ENOSPC: the
 * kernel may have dropped the dirty pages, so a retry could succeed without storing them (PostgreSQL's "fsyncgate").
 */
export class SyncFailure extends Error {
  constructor(cause: unknown) {
    super('sync failed', { cause: cause instanceof SyncFailure ? cause.cause : cause })
  }
}

/** The cause of a pause at `retention.maxBytes`. Has the code of a full disk, so one handler covers both. */
export class MaxBytesError extends Error {
  readonly code = 'ENOSPC'

  constructor() {
    super('ENOSPC: retention.maxBytes reached')
  }
}

export function writerViolation(name: string, problem: string, details: WalErrorDetails): WalError {
  return invariantViolation(`Inconsistent writer state in ${name}: ${problem}.`, details)
}

export function barrierRejected({ message, cause, heldBy }: WalError): WalError {
  const advice = `truncateAfter() or reset() removed nothing. Call it again once there is space. ${message}`
  return new WalError('WAL_NO_SPACE', advice, { cause, ...(heldBy && { heldBy }) })
}

export function isInvariantViolation(error: unknown): error is WalError {
  return error instanceof WalError && error.code === 'WAL_INTERNAL'
}

/** Whether the error guarantees that storage is unchanged. After any other error the log must fail. */
export function isRecoverable(error: unknown): error is WalError {
  return error instanceof WalError && error.code !== 'WAL_INTERNAL' && error.code !== 'WAL_FAILED'
}

/** Converts the cause of a failure into the error that all later calls receive. */
export function toFailure(error: unknown, operation: string, name: string): WalError {
  const cause = error instanceof SyncFailure ? error.cause : error
  if (cause instanceof WalError && !isRecoverable(cause)) return cause
  const message = `${reasonOf(cause)} while ${operation} in ${name}. The most recent entries may or may not be stored. Close the log, reopen it and check lastIndex.`
  return new WalError('WAL_FAILED', message, { cause })
}
