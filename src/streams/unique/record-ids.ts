/*
 * The id of a record is what `uniqueBy` returns for the values that the schema stores, so a CSV row and its NDJSON copy
 * have one id. A schema can also make one id of two records, as by cutting a time to its day. So an entry remembers how
 * its id was written, and a second spelling is refused.
 */
import { attempt, FAILED } from '../../codec/encodings/json-tree.js'
import { refusePromise } from '../../common/callbacks.js'
import { isValidKey } from '../../common/keys.js'
import type { EntryOptions } from '../../common/types/entries.js'
import { builtin } from '../../util/builtins.js'
import { keepsState, missingPart, noId } from './unique-errors.js'

/** Its value is a digest, because the schema may have hashed or masked the id in order to hide it. */
const SPELLING_HEADER = 'walrus-spelling'
const DIGEST_CHARACTERS = 8
/** What shows only a type in JSON. A number as text differs in its quotes, and an empty cell from a missing value in `null`. */
const TYPE_MARKS = /"|\bnull\b/g

export type IdFunction = (record: never) => unknown

export interface RecordId {
  readonly key: string
  /** The id of the record as it was written, which is the key that 0.3.0 has stored. */
  readonly writtenKey: string
}

/** `converted` is `written` itself if the schema has changed no value. */
export function idOf(uniqueBy: IdFunction, converted: unknown, written: unknown): RecordId {
  if (converted !== written) return idOfBothForms(uniqueBy, converted, written)
  const key = keyOf(uniqueBy, written)
  return { key, writtenKey: key }
}

/** The function needs to accept only one of the two forms. If it counts its calls, the second has spoiled its count. */
function idOfBothForms(uniqueBy: IdFunction, converted: unknown, written: unknown): RecordId {
  const ofWritten = attempt(() => keyOf(uniqueBy, written))
  const id = attempt(() => uniqueBy(converted as never))
  const ofConverted = attempt(() => toKey(id))
  if (ofConverted !== FAILED) assertWhole(ofConverted as string, id, converted)
  if (ofConverted === ofWritten && ofConverted !== FAILED)
    return { key: ofConverted as string, writtenKey: ofWritten as string }

  const key = keyOf(uniqueBy, ofConverted === FAILED ? written : converted)
  if (key !== (ofConverted === FAILED ? ofWritten : ofConverted)) throw keepsState()
  return { key, writtenKey: ofWritten === FAILED ? key : (ofWritten as string) }
}

function keyOf(uniqueBy: IdFunction, record: unknown): string {
  const id = uniqueBy(record as never)
  const key = toKey(id)
  assertWhole(key, id, record)
  return key
}

function toKey(id: unknown): string {
  const isInteger = typeof id === 'bigint' || Number.isSafeInteger(id)
  const key = Array.isArray(id) ? JSON.stringify(id) : isInteger ? String(id) : id
  if (typeof key === 'string' && isValidKey(key)) return key
  refusePromise('uniqueBy', id)
  throw noId(id)
}

/** JSON also writes null for a missing field, which gives many records one id. Only a list can show that null is meant. */
function assertWhole(key: string, id: unknown, record: unknown): void {
  if (key[0] !== '[' || !key.includes('null') || key === Object(record).key) return
  const parts = attempt(() => JSON.parse(key))
  const isMissing = (part: unknown, i: number) => part === null && (id as unknown[])[i] !== null
  if (Array.isArray(parts) && parts.some(isMissing)) throw missingPart(key)
}

/** Returns `entry` itself unless the schema has changed more of the id than a type. */
export function withSpelling({ key, writtenKey }: RecordId, entry: EntryOptions | undefined): EntryOptions | undefined {
  if (writtenKey === key) return entry
  const spelling = writtenKey.replace(TYPE_MARKS, '')
  if (spelling === key.replace(TYPE_MARKS, '')) return entry

  const hash = builtin('crypto')
    .createHash('sha256')
    .update(JSON.stringify([key, spelling]))
  const digest = hash.digest('base64url').slice(0, DIGEST_CHARACTERS)
  return { ...entry, headers: { ...entry?.headers, [SPELLING_HEADER]: digest } }
}

/** Undefined if the id was written as it is stored. An entry keeps its spelling when it is piped into another log. */
export function spellingOf(entry: Pick<EntryOptions, 'headers'> | undefined): string | undefined {
  return entry?.headers?.[SPELLING_HEADER]
}
