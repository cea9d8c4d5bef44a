import { crc32 } from 'node:zlib'
import type { EntryMetadata } from '../../core/types.js'
import type { KeptEntry } from './memory-storage.js'

/** All of a kept entry but its data, as readers get it. */
export function keptHead({ bytes, transactionId, headers, endsBatch: _, ...rest }: KeptEntry): EntryMetadata {
  const head: EntryMetadata = { ...rest, checksum: crc32(bytes) }
  if (transactionId !== undefined) head.transactionId = transactionId
  if (headers !== undefined) head.headers = { ...headers }
  return head
}
