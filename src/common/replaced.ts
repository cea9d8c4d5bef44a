/*
 * The entry that a correction replaces. It is stored in a header of the correction, so that no format changes, and is
 * erased with it. No reader may see that header: it has the bytes of this log's encoding, and bypasses an `upcast`.
 */
import type { Entry, EntryMetadata } from './types/entries.js'

/** Its value is the JSON of `[index, term, timestamp, data as base64, headers]`. */
export const REPLACES_HEADER = 'walrus:replaces'

/** Property of an entry that was read. It is registered, because logs may come from different copies of this module. */
export const REPLACED: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.replaced')
/** Property of an input: that header. It is another one, because an entry that was read is a valid input for any log. */
export const REPLACES: unique symbol = /* @__PURE__ */ Symbol.for('walrus-wal.replaces')

interface Replaced {
  readonly header: string
  /** Set when the correction is decoded. */
  decode?: ((stored: Buffer, index: number, entry: EntryMetadata) => unknown) | undefined
}

export function replacedOf(entry: object): Replaced | undefined {
  return (entry as { [REPLACED]?: Replaced })[REPLACED]
}

export function replacesHeader({ index, term, timestamp, headers }: EntryMetadata, data: Uint8Array): string {
  return JSON.stringify([index, term, timestamp, Buffer.from(data).toString('base64'), headers])
}

/** The entry that a correction replaces, undecoded. */
export function storedReplaced(correction: EntryMetadata): Entry<Buffer> {
  const { key, version } = correction
  const [index, term, timestamp, base64, headers] = JSON.parse(replacedOf(correction)!.header)
  const data = Buffer.from(base64, 'base64')
  const entry: Entry<Buffer> = { index, term, timestamp, data, checksum: 0, key, version: version! - 1 }
  if (headers) entry.headers = headers
  return entry
}

/** Not enumerable, so `{ ...entry, data: redacted }` has no old record. Lazy, so no other reader has to decode it. */
export function setReplaced<E extends EntryMetadata>(entry: E, replaced: Replaced | undefined): E {
  if (replaced === undefined) return entry
  entry.replacesIndex = Number.parseInt(replaced.header.slice(1), 10)
  // One call of Object.defineProperties() is slower.
  Object.defineProperty(entry, REPLACED, { value: { header: replaced.header, decode: replaced.decode } })
  return Object.defineProperty(entry, 'replaces', { get: readReplaced })
}

function readReplaced(this: EntryMetadata): Entry<unknown> {
  const { decode } = replacedOf(this)!
  const entry: Entry<unknown> = storedReplaced(this)
  if (decode !== undefined) entry.data = decode(entry.data as Buffer, entry.index, entry)
  return entry
}
