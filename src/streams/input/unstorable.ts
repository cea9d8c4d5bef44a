/* Finds the records that are too large to store, so that a stream can pass them to `onInvalid`. */
import { type Attributes, attributeFlags, storedPayload } from '../../codec/record/stored-payload.js'
import type { SizeLimits } from '../../common/backend/admission.js'
import { type AllFields, encodeHeaders } from '../../common/entry.js'
import { RAISE_ENTRY_LIMIT, WalError } from '../../common/errors.js'
import { MAX_SEQUENCE } from '../../common/keys.js'
import type { EntryInput } from '../../common/types/entries.js'

/**
 * Throws if the log would reject the batch for its size. The log's own check comes too late for `onInvalid`: a producer
 * has counted the chunk by then, and the owner of a shared log refuses every later chunk of the stream.
 */
export function assertBatchFits(
  entries: readonly EntryInput<Uint8Array>[],
  producerId: string | undefined,
  limits: SizeLimits,
): void {
  if (entries.length === 1 && fitsWithAnyKey(entries[0]!, limits)) return

  const { maxEntryBytes, maxBatchBytes, retention } = limits
  let batchBytes = 0
  let diskBytes = 0
  for (let i = 0; i < entries.length; i++) {
    const entry = entries[i]!
    const attributes = largestAttributes(entry, i === entries.length - 1 ? producerId : undefined, maxEntryBytes)
    const stored = storedPayload(entry.data, attributes)
    if (stored.length > maxEntryBytes)
      throw tooLarge(1, stored.length, `maxEntryBytes (${maxEntryBytes})`, RAISE_ENTRY_LIMIT)

    batchBytes += stored.length
    if (retention !== undefined) diskBytes += retention.diskBytes(stored, attributeFlags(attributes))
  }

  if (entries.length > 1 && batchBytes > maxBatchBytes)
    throw tooLarge(entries.length, batchBytes, `maxBatchBytes (${maxBatchBytes})`)
  if (retention !== undefined && diskBytes > retention.maxBytes / 2)
    throw tooLarge(entries.length, diskBytes, `half of retention.maxBytes (${retention.maxBytes})`)
}

/** Exceeds the largest key (264 bytes), first version (8) and producer state (269) together. */
const MAX_ATTRIBUTE_BYTES = 1024
/** The NDJSON format escapes a byte with up to six, and adds a prefix. */
const MAX_GROWTH_ON_DISK = 8

/** Decides the usual case without building the stored payload. */
function fitsWithAnyKey({ data, headers }: EntryInput<Uint8Array>, limits: SizeLimits): boolean {
  return headers === undefined && data.length <= alwaysFittingBytes(limits)
}

/** A payload of up to this size fits with any key and producer, if it has no headers. */
export function alwaysFittingBytes({ maxEntryBytes, retention }: SizeLimits): number {
  return Math.min(maxEntryBytes, (retention?.maxBytes ?? Infinity) / 2 / MAX_GROWTH_ON_DISK) - MAX_ATTRIBUTE_BYTES
}

/**
 * The log has not assigned the numbers yet, so this assumes the largest ones. They matter only in the NDJSON format,
 * which stores their digits. They also make a rerun of an import judge each record as the first run did.
 */
function largestAttributes(
  { key, deletes, headers }: EntryInput<unknown>,
  id: string | undefined,
  maxEntryBytes: number,
): AllFields<Attributes> {
  return {
    key,
    version: Number.MAX_SAFE_INTEGER,
    firstVersion: deletes === undefined ? undefined : Number.MAX_SAFE_INTEGER,
    producer:
      id === undefined ? undefined : { id, sequence: MAX_SEQUENCE, checksum: undefined, batchChecksum: 0xffffffff },
    headers: encodeHeaders(headers, maxEntryBytes),
    isErased: false,
  }
}

function tooLarge(entries: number, bytes: number, limit: string, advice = 'Raise the option'): WalError {
  const problem = `needs ${bytes} bytes, which exceeds ${limit}. ${advice}, or send less data at once.`
  if (entries === 1) return new WalError('WAL_ENTRY_TOO_LARGE', `The entry ${problem}`)
  return new WalError('WAL_BATCH_TOO_LARGE', `The batch ${problem}`)
}
