import { EntryRef } from '../../codec/binary/entry-ref.js'
import type { Decoder } from '../../codec/encodings/encoding.js'
import { copyEntry, type StoredEntry } from '../../core/entry.js'
import type { FailedEntry } from '../../core/types/consumers.js'
import type { Entry } from '../../core/types/entries.js'

/** Returns an entry that shares no mutable state with `stored`. `text` is the payload as a string, if known. */
export function decodeWith<T>(decoder: Decoder<T> | undefined, stored: StoredEntry, text?: string): Entry<T> {
  const entry: Entry<unknown> = stored instanceof EntryRef ? stored.toEntry() : copyEntry(stored)
  if (text !== undefined) {
    entry.data = decoder!.fromText!(text, stored.index, entry)
  } else {
    // A binary decoder may return a view of its input, which other readers share.
    const bytes = decoder?.fromText === undefined ? Buffer.from(stored.data) : stored.data
    entry.data = decoder === undefined ? bytes : decoder(bytes, stored.index, entry)
  }
  return entry as Entry<T>
}

/** Decodes an entry again after a failure, because the failed call may have changed its copy. Never throws. */
export function failedEntry<T>(decoder: Decoder<T> | undefined, stored: StoredEntry): FailedEntry<T> {
  try {
    return decodeWith(decoder, stored)
  } catch {
    return { ...copyEntry(stored), data: undefined, bytes: Buffer.from(stored.data) }
  }
}
