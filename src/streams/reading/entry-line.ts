/* The JSON form of an entry, for readable({ as: 'ndjson' }) and 'sse'. */

import { isUtf8 } from 'node:buffer'
import { findLineRuns, LineRun } from '../../codec/binary/line-runs.js'
import { type Decoder, decodeData, encodeData, jsonText } from '../../codec/encodings/encoding.js'
import { jsonChecker } from '../../codec/encodings/plain-json.js'
import { decoderTraits } from '../../codec/encodings/traits.js'
import type { CursorOptions } from '../../common/backend/cursor.js'
import { asCopy } from '../../common/encoding-context.js'
import { metadataOf } from '../../common/entry.js'
import { reasonOf, WalError } from '../../common/errors.js'
import { replacedOf, setReplaced } from '../../common/replaced.js'
import type { Encoding, Entry, EntryMetadata } from '../../common/types/entries.js'
import { types } from '../../util/builtins.js'
import { isPlainObject } from '../../util/plain-object.js'

/** This is a class because V8 could allocate an object literal in its old generation. See `createEntry()`. */
class LinePayload {
  /** The members of the line that hold the value. */
  readonly members: string
  /** The decoded value, or undefined if nothing needs it. */
  readonly value: unknown

  constructor(members: string, value?: unknown) {
    this.members = members
    this.value = value
  }
}

interface LineOptions {
  /** Set it to use `decodedEntry()`. */
  readonly keepsValues?: boolean
  /**
   * Makes runs of Server-Sent Events instead of lines. Returns what follows the index in the ids of a range of entries, or
   * undefined if that differs between them.
   */
  readonly idSuffixOf?: (firstIndex: number, lastIndex: number) => string | undefined
}

/**
 * Makes a cursor deliver entries for `runOf()` and `entryLine()`. Payloads are serialized while their stored bytes are at
 * hand.
 */
export function lineCursor<T>(
  encoding: Encoding<never, T>,
  options: CursorOptions<T>,
  lines: LineOptions = {},
): CursorOptions<T> {
  const { filter } = options
  return {
    ...options,
    decode: payloadDecoder(encoding, filter === undefined ? lines : { ...lines, keepsValues: true }),
    filter: filter && (entry => filter(decodedEntry(entry))),
  }
}

/** Returns an entry of a `lineCursor()` as any other cursor would deliver it. */
export function decodedEntry<T>(entry: Entry<T>): Entry<T> {
  return setReplaced({ ...entry, data: (entry.data as LinePayload).value as T }, replacedOf(entry))
}

/** If an entry of a `lineCursor()` stands for a run that begins with it, returns that run. */
export function runOf({ data }: Entry<unknown>): LineRun | undefined {
  return data instanceof LineRun ? data : undefined
}

/** Serializes any other entry of a `lineCursor()`. `writeLine` in wasm/codec.assemblyscript must emit the same bytes. */
export function entryLine(entry: Entry<unknown>): string {
  return `${JSON.stringify(metadataOf(entry)).slice(0, -1)},${(entry.data as LinePayload).members}}\n`
}

function payloadDecoder(
  encoding: Encoding<never, unknown>,
  { keepsValues, idSuffixOf = () => '' }: LineOptions,
): Decoder<LinePayload | LineRun> {
  const json = decoderTraits(encoding)
  const isStoredAsEmitted = json.output === 'json' && !json.hasUpcast

  const decode = (stored: Buffer, index: number, entry: EntryMetadata): LinePayload => {
    // This throws for a payload that is not valid JSON, so the stored text cannot break the line.
    const value = decodeData(encoding, stored, index, entry)
    if (isStoredAsEmitted) return new LinePayload(dataMember(stored.toString()), value)
    try {
      return new LinePayload(valueMembers(encoding, value, stored), value)
    } catch (cause) {
      throw cannotEmit(index, cause)
    }
  }
  const needsValue = !isStoredAsEmitted || json.validatesOnRead || keepsValues
  if (needsValue) return decode

  const copyBytes = (stored: Buffer, index: number, entry: EntryMetadata): LinePayload => {
    const isValid = isUtf8(stored) && jsonChecker(stored)(0, stored.length) !== 'other'
    return isValid ? new LinePayload(`"data":${stored.toString()}`) : decode(stored, index, entry)
  }
  const findRuns = (stored: readonly Entry<Buffer>[]) => {
    const idSuffix = stored.length === 0 ? undefined : idSuffixOf(stored[0]!.index, stored.at(-1)!.index)
    return idSuffix === undefined ? undefined : findLineRuns(stored, idSuffix)
  }
  return Object.assign(copyBytes, { leavesInput: true, findRuns })
}

/**
 * Serializes the decoded value. It may be the result of an `upcast` that hides fields, so the stored bytes are never a
 * substitute for it.
 */
function valueMembers(encoding: Encoding<never, unknown>, value: unknown, stored: Buffer): string {
  const isJson = encoding.name === 'json'
  const withAllDigits = isJson ? textWithLongNumbers(stored, value) : undefined
  if (withAllDigits !== undefined) return dataMember(withAllDigits)

  const { output, lossy = false } = decoderTraits(encoding)
  if (output === 'json') return dataMember(jsonText(value, lossy))

  if (types.isUint8Array(value)) return `"base64":"${toBase64(value)}"`
  const text = exactJson(() => JSON.stringify(value), value, isJson)
  if (text !== undefined) return dataMember(text)
  const encoded = asCopy(() => encodeData(encoding, value as never))
  return `"encoding":${JSON.stringify(encoding.name)},"base64":"${toBase64(encoded)}"`
}

/** Returns the stored text if it still describes the value, and has digits that JSON.parse() may have rounded. */
function textWithLongNumbers(stored: Buffer, value: unknown): string | undefined {
  const text = stored.toString()
  return /[\d.]{16}|\d[eE][+-]?\d{3}/.test(text) ? exactJson(() => text, value, true) : undefined
}

/** In valid JSON, a literal line break can only be whitespace between tokens. */
function dataMember(json: string): string {
  return `"data":${json.replace(/[\r\n]/g, ' ')}`
}

function cannotEmit(index: number, cause: unknown): WalError {
  const message = `The decoded value of entry ${index} cannot be emitted as NDJSON or as an event: ${reasonOf(cause)}. Make the upcast or decode() return a value that the log could store.`
  return new WalError('WAL_INVALID_ENTRY', message, { cause, index })
}

function toBase64({ buffer, byteOffset, byteLength }: Uint8Array): string {
  return Buffer.from(buffer, byteOffset, byteLength).toString('base64')
}

function exactJson(serialize: () => string, value: unknown, omitsUndefined: boolean): string | undefined {
  try {
    const text = serialize()
    return isSame(JSON.parse(text), value, omitsUndefined) ? text : undefined
  } catch {
    return undefined // A bigint, a cycle or undefined.
  }
}

/** `json()` treats an undefined property as absent, and an `upcast` may return one. */
function isSame(parsed: unknown, value: unknown, omitsUndefined: boolean): boolean {
  if (typeof parsed !== 'object' || parsed === null) return Object.is(parsed, value)
  if (typeof value !== 'object' || value === null) return false
  if (Array.isArray(parsed) ? !Array.isArray(value) : !isPlainObject(value)) return false
  let unmatched = Object.keys(parsed).length
  for (const [key, member] of Object.entries(value)) {
    if (member === undefined && omitsUndefined) continue
    if (!Object.hasOwn(parsed, key) || !isSame(parsed[key as keyof object], member, omitsUndefined)) return false
    unmatched--
  }
  return unmatched === 0
}
