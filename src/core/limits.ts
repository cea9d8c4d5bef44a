import { encodeHeaders, headersBytes } from './entry.js'
import { reasonOf, WalError } from './errors.js'
import type { EntryInput } from './types.js'

/** What a log in memory says, in the words of one on disk. `name`: what messages call the log. */
export function noSpace(name: string, heldEntries: number): WalError {
  const cause = Object.assign(new Error('ENOSPC: no space left'), { code: 'ENOSPC' })
  const message = `There is no space for ${name}; ${heldEntries} entries wait in memory. Free some, then call resume().`
  return new WalError('WAL_NO_SPACE', message, { cause })
}

export function writeFailed(name: string, cause: Error): WalError {
  const message = `${reasonOf(cause)} while writing in ${name}. Which of the last entries were stored is unknown.`
  return new WalError('WAL_FAILED', message, { cause })
}

/** What a disk that is broken answers. */
export function diskError(): Error {
  return Object.assign(new Error('EIO'), { code: 'EIO' })
}

export function assertEntryFits(bytes: number, maxEntryBytes: number): void {
  if (bytes <= maxEntryBytes) return
  const message = `An entry has ${bytes} bytes, more than maxEntryBytes (${maxEntryBytes}). Raise the option or split the data.`
  throw new WalError('WAL_ENTRY_TOO_LARGE', message)
}

/** What the data of a batch take. Throws WAL_BATCH_TOO_LARGE. */
export function batchBytes(entries: readonly EntryInput<Uint8Array>[], maxBatchBytes: number): number {
  const bytes = entries.reduce((sum, { data, headers }) => sum + data.length + headersBytes(encodeHeaders(headers)), 0)
  if (entries.length <= 1 || bytes <= maxBatchBytes) return bytes
  const message = `A batch has ${bytes} bytes of data, more than maxBatchBytes (${maxBatchBytes}). Raise the option or split the batch.`
  throw new WalError('WAL_BATCH_TOO_LARGE', message)
}
