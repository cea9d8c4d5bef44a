import { WalError } from '../../core/errors.js'

/** A sync failed, or a rename or directory sync whose effect is unknown: never a reason to pause, whatever the errno. */
export class SyncFailure extends Error {
  constructor(cause: unknown) {
    super('sync failed', { cause: cause instanceof SyncFailure ? cause.cause : cause })
  }
}

/** What says by itself why the log is failed. */
export function isFailure(error: unknown): error is WalError {
  return error instanceof WalError && error.code === 'WAL_FAILED'
}
