import type { Entry, EntryHead } from '../../core/types.js'

/** All of an entry but its data, as an object of its own. */
export function headOf(entry: Entry<unknown>): EntryHead {
  const { index, term, timestamp, checksum, transactionId, headers } = entry
  const head: EntryHead = { index, term, timestamp, checksum }
  if (transactionId !== undefined) head.transactionId = transactionId
  if (headers !== undefined) head.headers = headers
  return head
}
