/*
 * The errors with which atomicWritable() refuses an input for good. Only these have a `statusCode`. Frameworks send
 * their messages to the client, so a message may describe nothing but the input.
 */
import { summarizeIssues } from '../../codec/encodings/schema-issues.js'
import { WalError } from '../../common/errors.js'

export function isRefusal(error: unknown): error is WalError {
  return error instanceof WalError && error.statusCode !== undefined
}

export function invalidInput(message: string): WalError {
  return new WalError('WAL_INVALID_ENTRY', message, { statusCode: 400 })
}

/**
 * Keeps the number of the line or chunk, and the first issues of a schema as the `cause`. The error stays in memory until
 * the response is sent, and all issues together can take over a hundred times the size of the record. The SyntaxError of
 * JSON.parse() is left out, because it holds the whole line, and the message repeats its text.
 */
export function invalidRecord(error: Error): WalError {
  const cause = Array.isArray(error.cause) ? summarizeIssues(error.cause) : undefined
  return new WalError('WAL_INVALID_ENTRY', error.message, { ...error, cause, statusCode: 400 })
}

export function inputTooLarge(limit: string): WalError {
  const message = `The input has more than ${limit}. Send it in parts, each with its own idempotency key.`
  return new WalError('WAL_BATCH_TOO_LARGE', message, { statusCode: 413 })
}

/** The message of the log's own error can contain its path. */
export function tooLargeForLog(cause: unknown): WalError {
  const message = 'The input, or one of its records, is too large.'
  return new WalError('WAL_BATCH_TOO_LARGE', message, { cause, statusCode: 413 })
}

export function keyInUse(): WalError {
  const message = 'The idempotency key is in use, and its records differ from these or cannot be compared.'
  return new WalError('WAL_MISMATCH', message, { statusCode: 422 })
}
