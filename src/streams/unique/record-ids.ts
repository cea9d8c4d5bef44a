import { attempt, differences, FAILED, isContainer, valueAt, withValues } from '../../codec/encodings/json-tree.js'
import { refusePromise } from '../../common/callbacks.js'
import { isValidKey } from '../../common/keys.js'
import { withStoredValues } from './stored-values.js'
import { keepsState, missingPart, noId } from './unique-errors.js'

export interface RecordId {
  readonly key: string
  /** The id of the record as it was written, which is the key that 0.3.0 has stored. */
  readonly writtenKey: string
}

/**
 * Calls a stream's `uniqueBy`, and checks the result. An id comes from the values that the schema stores, so a CSV row
 * with `'7'` and its NDJSON copy with `7` have one id.
 */
export class RecordIds {
  readonly #uniqueBy: (record: unknown) => unknown
  readonly #hasNewestBy: boolean

  constructor(uniqueBy: (record: never) => unknown, hasNewestBy: boolean) {
    this.#uniqueBy = uniqueBy.bind(undefined) as (record: unknown) => unknown
    this.#hasNewestBy = hasNewestBy
  }

  /**
   * `stored` is `written` itself unless the schema has converted it.
   *
   * `uniqueBy` gets both forms of a converted record, and may throw for one, as `row.number.trim()` does for 7. If the two
   * ids differ, a third call shows whether the function keeps state, such as a counter that the second call has raised.
   */
  idOf(written: unknown, stored: unknown): RecordId {
    const converted = stored === written ? written : withStoredValues(written, stored)
    if (converted === written) {
      const key = this.#keyOf(written, stored)
      return { key, writtenKey: key }
    }

    const ofWritten = attempt(() => toKey(this.#uniqueBy(written)))
    const id = attempt(() => this.#uniqueBy(converted))
    this.#assertWhole(id, converted, stored)
    const ofConverted = attempt(() => toKey(id))
    if (ofConverted === ofWritten && typeof ofWritten === 'string') return { key: ofWritten, writtenKey: ofWritten }

    const key = this.#keyOf(ofConverted === FAILED ? written : converted, stored)
    if (key !== (ofConverted === FAILED ? ofWritten : ofConverted)) throw keepsState()
    return { key, writtenKey: typeof ofWritten === 'string' ? ofWritten : key }
  }

  #keyOf(record: unknown, stored: unknown): string {
    const id = this.#uniqueBy(record)
    this.#assertWhole(id, record, stored)
    return toKey(id)
  }

  /**
   * JSON.stringify() writes null for a missing field, so only a list can show that null is meant. In a string, null is
   * refused where it could change a total in silence: `newestBy` would let records replace each other, and a part that
   * the schema fills would give one record two ids. The key of an entry from another log is already an id.
   */
  #assertWhole(id: unknown, record: unknown, stored: unknown): void {
    if (Array.isArray(id) && !isKeptByJson(id)) throw missingPart(id)
    const nulls = countNullParts(id)
    if (nulls === 0 || id === Object(record).key) return
    if (this.#hasNewestBy) throw missingPart(id)

    const filled = differences(stored, record).filter(path => valueAt(record, path) == null)
    const ofFilled = filled.length > 0 && attempt(() => this.#uniqueBy(withValues(record, filled, stored)))
    if (typeof ofFilled === 'string' && countNullParts(ofFilled) < nulls) throw missingPart(id)
  }
}

function toKey(id: unknown): string {
  const isInteger = typeof id === 'bigint' || Number.isSafeInteger(id)
  const key = Array.isArray(id) && id.length > 0 ? JSON.stringify(id) : isInteger ? String(id) : id
  if (typeof key === 'string' && isValidKey(key)) return key
  refusePromise('uniqueBy', id)
  throw noId(id)
}

/** JSON writes null for undefined, NaN and an invalid Date, and {} for a Map or a promise. */
function isKeptByJson(part: unknown): boolean {
  if (typeof part === 'string' || typeof part === 'boolean' || part === null || Number.isFinite(part)) return true
  if (isContainer(part)) return (Array.isArray(part) ? [...part] : Object.values(part)).every(isKeptByJson)
  return Object(part).toJSON?.() != null
}

/** Returns 0 unless the id is a string that JSON.stringify() makes of a list. No list could replace another spelling. */
function countNullParts(id: unknown): number {
  const parts = typeof id === 'string' && id[0] === '[' && id.includes('null') && attempt(() => JSON.parse(id))
  return Array.isArray(parts) && JSON.stringify(parts) === id ? parts.filter(part => part === null).length : 0
}
