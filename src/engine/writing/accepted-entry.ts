import { unpackAttributes } from '../../codec/record/stored-payload.js'
import type { AllFields } from '../../common/entry.js'
import type { Entry } from '../../common/types/entries.js'

/** The fields that an entry has only if it was appended with them. All but the id come from its stored payload. */
type OptionalField = 'key' | 'version' | 'firstVersion' | 'headers' | 'replacesIndex' | 'replaces' | 'transactionId'

/**
 * Returns what a reader will get for an entry that is not written yet, except for its checksum, which depends on how it
 * is stored. A field that is added to `Entry` does not compile until it is handled here.
 */
export function acceptedEntry(
  index: number,
  stored: Uint8Array,
  term: number,
  timestamp: number,
  flags: number,
  transactionId?: string,
): Entry<Buffer> {
  const data = Buffer.from(stored)
  const entry: Entry<Buffer> = { index, term, timestamp, data, checksum: 0 } satisfies AllFields<
    Omit<Entry<Buffer>, OptionalField>
  >
  if (transactionId !== undefined) entry.transactionId = transactionId
  unpackAttributes(entry, flags)
  return entry
}
