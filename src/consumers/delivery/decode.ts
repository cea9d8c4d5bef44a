import { EntryRef } from '../../codec/binary/entry-ref.js'
import { type Decoder, decodeEntry } from '../../codec/encodings/encoding.js'
import { copyEntry, metadataOf, type StoredEntry } from '../../common/entry.js'
import type { FailedEntry } from '../../common/types/consumers.js'
import type { Entry } from '../../common/types/entries.js'

/** Returns an entry that shares no mutable state with `stored`. */
export function decodeWith<T>(decoder: Decoder<T> | undefined, stored: StoredEntry): Entry<T> {
  if (decoder?.fromText && stored instanceof EntryRef) return decodeEntry(decoder, stored.toEntry(stored.text()))
  const entry = stored instanceof EntryRef ? stored.toEntry(stored.data) : copyEntry<Buffer>(stored)
  if (!decoder?.leavesInput) entry.data = Buffer.from(entry.data)
  return decoder === undefined ? (entry as Entry<T>) : decodeEntry(decoder, entry)
}

/** Decodes an entry again after a failure, because the failed call may have changed its copy. Never throws. */
export function failedEntry<T>(decoder: Decoder<T> | undefined, stored: StoredEntry): FailedEntry<T> {
  try {
    return decodeWith(decoder, stored)
  } catch {
    return { ...metadataOf(stored), data: undefined, bytes: Buffer.from(stored.data) }
  }
}
