/* The checksum of a producer's input. It is stored, so any change makes unfinished imports fail with WAL_MISMATCH. */
import { crc32, crc32OfAll, crc32OfU32 } from '../../codec/bytes/crc32.js'
import { encodeData, json } from '../../codec/encodings/encoding.js'
import { isStructured } from '../../codec/encodings/structured-names.js'
import { encoderTraits } from '../../codec/encodings/traits.js'
import type { AllFields } from '../../common/entry.js'
import type { Encoding, EntryInput, EntryOptions } from '../../common/types/entries.js'
import { types } from '../../util/builtins.js'

const NO_METADATA = new Uint8Array(0)
let bareJson: Encoding<unknown> | undefined

/**
 * Returns the entries with the bytes that stand for their data. With a schema, those are the bytes of its input, because
 * its output can change between two runs: with the clock, or with a new default.
 */
export function checksummedEntries(
  encoding: Encoding<never, unknown>,
  inputs: readonly EntryInput<unknown>[],
  encoded: readonly EntryInput<Uint8Array>[],
): readonly EntryInput<Uint8Array>[] {
  if (isStructured(encoding.name)) return inputs.map(entry => ({ ...entry, data: canonicalBytes(entry.data) }))
  if (encoderTraits(encoding).validate === undefined) return encoded
  bareJson ??= json({ lossy: true })
  return inputs.map(entry => ({ ...entry, data: encodeData(bareJson!, entry.data) }))
}

/**
 * Extends the running checksum by one chunk: the entry count, then each entry's payload and metadata, each preceded by
 * its length.
 */
export function checksumChunk(entries: readonly EntryInput<Uint8Array>[], previous: number): number {
  let checksum = crc32OfU32(entries.length, previous)
  for (const entry of entries) {
    checksum = crc32OfAll(entry.data, crc32OfU32(entry.data.length, checksum))
    const metadata = serializeMetadata(entry)
    checksum = crc32(metadata, 0, metadata.length, crc32OfU32(metadata.length, checksum))
  }
  return checksum
}

/** Like checksumChunk() for one entry without metadata. */
export function checksumPayload(data: Uint8Array, previous: number): number {
  return crc32OfU32(0, crc32OfAll(data, crc32OfU32(data.length, crc32OfU32(1, previous))))
}

type ChecksummedFields = Record<Exclude<keyof EntryOptions, 'deletes'>, unknown>

/**
 * A new field must change the result only if it is set, so that unfinished imports still resume. `deletes` is left out
 * for that reason: stored checksums do not cover it.
 */
function serializeMetadata({ key, term, timestamp, headers }: EntryInput<unknown>): Uint8Array {
  if ((key ?? term ?? timestamp ?? headers) === undefined) return NO_METADATA
  const sortedHeaders = Object.entries(headers ?? {}).sort(([a], [b]) => (a < b ? -1 : 1))
  const fields = { key, term, timestamp, headers: sortedHeaders } satisfies AllFields<ChecksummedFields>
  return Buffer.from(JSON.stringify(Object.values(fields)))
}

/**
 * Replaces the payload of `structured()` in the checksum. V8 serializes equal values differently depending on their
 * representation in memory: once a property has held 2.5, it writes 1 as a double instead of an integer.
 */
export function canonicalBytes(root: unknown): Uint8Array {
  const tokens: (string | number)[] = []
  const ids = new Map<object, number>()
  const queue = [root]
  for (const value of queue) {
    if (typeof value !== 'object' || value === null) tokens.push(typeof value, Object.is(value, -0) ? '-0' : `${value}`)
    else if (ids.has(value)) tokens.push(ids.get(value)!)
    else {
      ids.set(value, ids.size)
      const members = listMembers(value)
      tokens.push(Object.prototype.toString.call(value), members.length)
      for (const member of members) queue.push(member)
    }
  }
  return Buffer.from(JSON.stringify(tokens))
}

function listMembers(value: object): unknown[] {
  if (ArrayBuffer.isView(value))
    return [Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64')]
  if (types.isAnyArrayBuffer(value)) return [new Uint8Array(value)]
  if (types.isMap(value) || types.isSet(value)) return [...value]
  if (types.isDate(value) || types.isBoxedPrimitive(value)) return [value.valueOf()]
  if (types.isRegExp(value) || types.isNativeError(value)) return [String(value)]
  return [Array.isArray(value) && value.length, ...Object.entries(value).flat()]
}
