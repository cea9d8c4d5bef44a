import type { Entry, EntryMetadata } from '../../core/types.js'

/** All of an entry but its data, as an object of its own. */
export function metadataOf(entry: Entry<unknown>): EntryMetadata {
  const { index, term, timestamp, checksum, transactionId, headers } = entry
  const head: EntryMetadata = { index, term, timestamp, checksum }
  if (transactionId !== undefined) head.transactionId = transactionId
  if (headers !== undefined) head.headers = headers
  return head
}
