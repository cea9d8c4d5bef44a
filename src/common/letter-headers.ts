/* Whatever fits a log fits its dead letter, because the headers that we add do not count toward the size of an entry. */
import { HEADERS_PREFIX_BYTES } from './entry.js'

/**
 * Marks the dead letter of an entry that deletes: the sink has yet to learn of that deletion. The value is 'true' if the
 * entry deletes its whole key, and 'earlier' if it is an event that deletes the key's earlier entries.
 */
export const DELETION_HEADER = 'walrus-deletion'

export const LETTER_HEADERS: readonly string[] = [
  'walrus-source-index',
  'walrus-source-id',
  'walrus-consumer',
  'walrus-error',
  DELETION_HEADER,
]

/** Without the error's message, the headers take at most about 380 bytes. */
export const MAX_LETTER_HEADER_BYTES = 512

/** The stored size of the headers of a dead letter among `headers`. */
export function letterHeaderBytes(headers: Readonly<Record<string, string>> = {}): number {
  const own = Object.entries(headers).filter(([name]) => LETTER_HEADERS.includes(name))
  return own.length === 0 ? 0 : HEADERS_PREFIX_BYTES + Buffer.byteLength(JSON.stringify(Object.fromEntries(own)))
}

/**
 * By how much an entry may exceed a size limit. It follows from the names of the headers, so that it also holds for a
 * letter that is sent to the owner of a shared log, or copied.
 */
export function uncountedBytes(headers: Readonly<Record<string, string>> | undefined): number {
  return Math.min(MAX_LETTER_HEADER_BYTES, letterHeaderBytes(headers))
}
