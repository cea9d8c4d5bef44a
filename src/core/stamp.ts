import { WalError } from './errors.js'
import { millisecondsOf } from './timestamp.js'
import type { Timestamp } from './types.js'
import { show, wrongType } from './validate.js'

/** The term as it is stored. Throws WAL_INVALID_ENTRY, a TypeError for what is no number. */
export function checkTerm(term: number): number {
  if (typeof term !== 'number') throw wrongType(`The term must be a number, got ${show(term)}`)
  if (Number.isSafeInteger(term) && term >= 0) return term
  throw new WalError('WAL_INVALID_ENTRY', `The term must be an integer from 0 to 2^53 - 1, got ${term}.`)
}

/** The timestamp as it is stored. Throws WAL_INVALID_ENTRY, a TypeError for what is no time. */
export function checkTimestamp(timestamp: Timestamp): number {
  const value = millisecondsOf(timestamp)
  if (typeof value !== 'number')
    throw wrongType(`The timestamp must be a number of milliseconds, a Date or a Temporal.Instant, got ${show(value)}`)
  if (Number.isFinite(value)) return value + 0 // Not -0, which has no text of its own.
  throw new WalError(
    'WAL_INVALID_ENTRY',
    `The timestamp must be a finite number of milliseconds since 1970, got ${value}.`,
  )
}
