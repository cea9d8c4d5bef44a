import { crc32 } from 'node:zlib'
import type { EntryHead } from '../../core/types.js'
import type { KeptEntry } from './memory-storage.js'

/** All of a kept entry but its data, as readers get it. */
export function keptHead({ bytes, transactionId, headers, endsBatch: _, ...rest }: KeptEntry): EntryHead {
  const head: EntryHead = { ...rest, checksum: crc32(bytes) }
  if (transactionId !== undefined) head.transactionId = transactionId
  if (headers !== undefined) head.headers = { ...headers }
  return head
}
