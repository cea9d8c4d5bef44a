import { waitForClock } from '../../codec/encodings/conversion.js'
import { decodeData, encodeOwned, jsonOutputOf } from '../../codec/encodings/encoding.js'
import { mayBeFromClock } from '../../codec/encodings/generated.js'
import { attempt, FAILED } from '../../codec/encodings/json-tree.js'
import { expectedMetadata, trialOf } from '../../codec/encodings/upcast-trial.js'
import type { RotationValue } from '../../common/backend/admission.js'
import type { LogBackend } from '../../common/backend/log.js'
import { refusePromise } from '../../common/callbacks.js'
import type { WalError } from '../../common/errors.js'
import { REPLACES, replacesHeader } from '../../common/replaced.js'
import type { Entry, EntryMetadata, EntryOptions } from '../../common/types/entries.js'
import { toEpochMs } from '../../common/validate.js'
import { systemClock } from '../../util/clock.js'
import { sourceValue } from '../producer/producer.js'
import { onEarlierDay } from './earlier-day.js'
import { parseTime } from './record-times.js'
import { correctionTooLarge, generatedRevision, mixedRevisions, noRevision, noStoredRevision } from './unique-errors.js'

/** A record that is not stored yet. */
export interface Offer<Payload = Uint8Array> {
  readonly key: string
  readonly payload: Payload
  readonly entry: EntryOptions | undefined
  /** The data as it was written, and whether a schema has converted it. */
  readonly data: unknown
  readonly isConverted: boolean
  readonly rotationValue: RotationValue | undefined
}

/** `<` can compare two values of one kind. As text, '10' would be older than '9', and the offset of a time would be ignored. */
interface Revision {
  readonly value: number | bigint
  readonly isTime: boolean
  /** The digits of a time after its milliseconds. Databases write microseconds or nanoseconds. */
  readonly finer?: number
}

export type Order = 'older' | 'equal' | 'newer'

const NO_VALUE = -Infinity
/** Common times that parseTime() accepts. A match costs a new record far less than parsing. */
const VALID_TIME =
  /^\d{4}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12]\d|3[01])(?:[T ](?:[01]\d|2[0-3])(?::[0-5]\d){2}(?:\.\d+)?Z?)?$/
/** A clock that the schema has read during an append is at most this far behind. */
const MAX_ENCODING_MS = 1000

/** For each log, the kinds of records whose revision is not generated. The check blocks, so it is not repeated. */
const checkedKinds = new WeakMap<object, Set<string>>()

/**
 * The option `newestBy` of a write stream.
 *
 * Invariant: a correction replaces the only record that its key has. So a reader of one key can start over at it.
 */
export class NewestBy {
  /** Whether the payload alone decides the revision. An `upcast` can take it from the entry's metadata. */
  readonly readsDataOnly: boolean
  readonly #log: LogBackend<unknown, never>
  readonly #newestBy: (record: never) => unknown

  constructor(newestBy: (record: never) => unknown, log: LogBackend<unknown, never>) {
    this.#newestBy = newestBy
    this.#log = log
    this.readsDataOnly = jsonOutputOf(log.encoding)?.hasUpcast === false
  }

  /** Whether a later record can be compared with this new one. */
  isComparable(offer: Offer): boolean {
    const isReadAsWritten = this.readsDataOnly && !offer.isConverted
    const given = isReadAsWritten ? this.#tryOn(offer.data) : FAILED
    if (typeof given === 'string' && VALID_TIME.test(given)) return true
    return (toRevision(given) ?? this.#revisionOf(offer, 1)) !== undefined
  }

  /** Says how the record compares with a `stored` one of its key. */
  compare(offer: Offer, stored: Entry<Buffer>): Order | WalError {
    const offered = this.#revisionOf(offer, stored.version! + 1)
    if (offered === undefined) return noRevision(offer.key)
    const known = this.#read(stored.data, stored)
    if (known === undefined) return noStoredRevision(offer.key, stored.index)
    // A number may be seconds, microseconds or a day such as 20260302. Only a stand-in for no value, such as 0, is certainly older.
    if (offered.isTime !== known.isTime && offered.value > 0 && known.value > 0) throw mixedRevisions(offer.key)
    if (offered.value < known.value) return 'older'
    const ahead = offered.value > known.value ? 1 : (offered.finer ?? 0) - (known.finer ?? 0)
    if (ahead > 0) return 'newer'
    return ahead < 0 ? 'older' : 'equal'
  }

  /** Appends the record as the correction of its key's `latest` entry, and returns its index. */
  correct({ key, payload, entry, rotationValue }: Offer, latest: Entry<Buffer>): number | WalError {
    const { writer } = this.#log
    // The condition fails only if the application's function has appended to this key.
    const input = {
      ...entry,
      key,
      data: payload,
      expectedVersion: latest.version,
      [REPLACES]: replacesHeader(latest, latest.data),
    }
    try {
      return writer.admission.acceptEncoded([input], { rotationValue }).lastIndex
    } catch (error) {
      if ((error as WalError).code !== 'WAL_ENTRY_TOO_LARGE') throw error
      return correctionTooLarge(key, latest.index, error)
    }
  }

  /** The revision that a reader would get if the record were appended now, as this version of its key. */
  #revisionOf(offer: Offer, version: number): Revision | undefined {
    const { writer, lastIndex } = this.#log
    const next = { index: lastIndex + 1, term: writer.accepted.lastTerm, timestamp: writer.conditions.now() }
    const metadata = expectedMetadata({ ...offer.entry, key: offer.key }, next, version)
    // Unlike the read that follows, the trial says how to mend an upcast.
    trialOf(offer.payload)?.(metadata)
    const revision = this.#read(offer.payload, metadata)
    if (revision === undefined || !offer.isConverted) return revision
    const own = toRevision(this.#tryOn(offer.data))?.value ?? NO_VALUE
    if (Number(own) === Number(revision.value)) return revision

    // The schema has filled, renamed or converted the revision. It may read the clock for only one kind of record.
    const rerun = () => this.#decode(encodeOwned(this.#log.encoding, sourceValue(offer.data) as never), metadata)
    const mayBeClock = isCurrentTime(revision)
    this.#assertSteady(`${mayBeClock} ${own === NO_VALUE}`, revision, rerun, mayBeClock)
    return revision
  }

  /**
   * Only a second result proves that a revision is generated. A clock that is cut to seconds or days looks like a constant,
   * so a revision that `mayBeClock` is also computed for another day. A record may be invalid then, which proves nothing.
   */
  #assertSteady(kind: string, revision: Revision, rerun: () => Revision | undefined, mayBeClock = false): void {
    const checked = checkedKinds.get(this.#log) ?? new Set()
    if (checked.has(kind)) return

    waitForClock()
    const isOther = () => rerun()?.value !== revision.value
    if (attempt(isOther) === true) throw generatedRevision()
    if (mayBeClock && attempt(() => onEarlierDay(isOther)) === true) throw generatedRevision()
    checkedKinds.set(this.#log, checked.add(kind))
  }

  /** For a record that no reader would get. The function need not accept it, so an exception counts as no result. */
  #tryOn(record: unknown): unknown {
    return attempt(() => this.#call(sourceValue(record)))
  }

  #read(payload: Uint8Array, entry: EntryMetadata): Revision | undefined {
    const startedAt = systemClock.now()
    const revision = this.#decode(payload, entry)
    // An `upcast` or the function itself may have read the clock. A live record has the current time too, but stores it.
    if (revision !== undefined && revision.value >= startedAt && revision.value <= systemClock.now())
      this.#assertSteady(`read ${storesTime(payload, Number(revision.value))}`, revision, () =>
        this.#decode(payload, entry),
      )
    return revision
  }

  #decode(payload: Uint8Array, entry: EntryMetadata): Revision | undefined {
    return toRevision(this.#call(decodeData(this.#log.encoding, Buffer.from(payload), entry.index, entry)))
  }

  #call(record: unknown): unknown {
    const newestBy = this.#newestBy
    return refusePromise('newestBy', newestBy(record as never))
  }
}

/** As a number, or as the seconds and milliseconds of a time in any zone. */
function storesTime(payload: Uint8Array, ms: number): boolean {
  const bytes = Buffer.from(payload)
  return bytes.includes(String(ms)) || bytes.includes(new Date(ms).toISOString().slice(16, 23))
}

function isCurrentTime(revision: Revision): boolean {
  const value = Number(revision.value)
  // The schema reads the system's clock, even if the log has another one.
  const now = systemClock.now()
  return (value <= now && value >= now - MAX_ENCODING_MS) || mayBeFromClock(value)
}

function toRevision(given: unknown): Revision | undefined {
  if (given === FAILED) return undefined
  // A row that was never changed often has no value.
  if (given == null || given === '') return { value: NO_VALUE, isTime: false }
  if (typeof given === 'bigint' || Number.isFinite(given)) return { value: given as number | bigint, isTime: false }
  if (typeof given === 'string' && /^\d+$/.test(given)) return { value: BigInt(given), isTime: false }

  const ms = typeof given === 'string' ? parseTime(given) : toEpochMs(given as Date)
  if (!Number.isInteger(ms)) return undefined
  const finer = typeof given === 'string' && given[23] !== 'Z' ? /\.\d{3}(\d{1,6})/.exec(given)?.[1] : undefined
  return { value: ms, isTime: true, finer: finer === undefined ? 0 : Number(finer.padEnd(6, '0')) }
}

/** Whether the key has only a record and its corrections. Otherwise, a rerun would replace an event that was appended to it. */
export function isReplaceable(latest: EntryMetadata): boolean {
  return latest.version === 1 || latest.replacesIndex !== undefined
}
