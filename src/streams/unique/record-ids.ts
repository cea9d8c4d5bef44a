/*
 * The id of a record is what `uniqueBy` returns for the values that the schema stores, so a CSV row and its NDJSON copy
 * have one id.
 */
import { attempt, FAILED } from '../../codec/encodings/json-tree.js'
import { refusePromise } from '../../common/callbacks.js'
import { isValidKey } from '../../common/keys.js'
import { keepsState, missingPart, noId } from './unique-errors.js'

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
