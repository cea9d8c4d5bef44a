import { WalError } from './errors.js'
import type { Timestamp } from './types.js'
import { millisecondsOf, show, wrongType } from './validate.js'

/** What the length of the text takes, which stands in front of it. */
const LENGTH_BYTES = 4

/**
 * The headers of an entry as they are stored: the text of a JSON object whose members are strings. Undefined where there are none: an
 * empty object is not stored. Throws WAL_INVALID_ENTRY for text that has no UTF-8, a TypeError for what is no plain object of strings.
 */
export function encodeHeaders(headers: Readonly<Record<string, string>> | undefined): Buffer | undefined {
  if (headers === undefined) return undefined
  if (!isPlain(headers)) throw wrongType(`Headers must be a plain object of strings, got ${show(headers)}`)
  let text = ''
  for (const name of Object.keys(headers)) {
    // Read once: what a getter says next may be another value.
    const value = headers[name]
    if (typeof value !== 'string') throw wrongType(`Header '${name}' must be a string, got ${show(value)}`)
    assertWellFormed(name, value)
    text += `${text === '' ? '{' : ','}${JSON.stringify(name)}:${JSON.stringify(value)}`
  }
  return text === '' ? undefined : Buffer.from(`${text}}`)
}

/** The headers that a text of `encodeHeaders` holds, as an object of the caller's own. */
export function copyOfHeaders(text: Buffer | undefined): Record<string, string> | undefined {
  return text === undefined ? undefined : (JSON.parse(text.toString()) as Record<string, string>)
}

/** What headers with that text take of `maxEntryBytes` and `maxBatchBytes`. */
export function headersBytes(text: Buffer | undefined): number {
  return text === undefined ? 0 : LENGTH_BYTES + text.length
}

/** Plain objects of another realm are plain too. */
function isPlain(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return false
  const prototype: unknown = Object.getPrototypeOf(value)
  if (prototype !== null && Object.getPrototypeOf(prototype) !== null) return false
  // JSON has no place for them, and what is given is stored or refused.
  return Object.getOwnPropertySymbols(value).length === 0
}

function assertWellFormed(name: string, value: string): void {
  if (name.isWellFormed() && value.isWellFormed()) return
  const message = `Header ${JSON.stringify(name)} holds half of a surrogate pair, which has no UTF-8. Headers are text; put bytes into the data or encode them.`
  throw new WalError('WAL_INVALID_ENTRY', message)
}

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
