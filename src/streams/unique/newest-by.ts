import { waitForClock } from '../../codec/encodings/conversion.js'
import { decodeData, encodeOwned } from '../../codec/encodings/encoding.js'
import { attempt, FAILED } from '../../codec/encodings/json-tree.js'
import { trialOf } from '../../codec/encodings/upcast-trial.js'
import type { RotationValue } from '../../common/backend/admission.js'
import type { LogBackend } from '../../common/backend/log.js'
import { refusePromise } from '../../common/callbacks.js'
import type { WalError } from '../../common/errors.js'
import { REPLACES, replacesHeader } from '../../common/replaced.js'
import type { Entry, EntryMetadata, EntryOptions } from '../../common/types/entries.js'
import { toEpochMs } from '../../common/validate.js'
import { sourceValue } from '../producer/producer.js'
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

/** The logs in which a revision from the schema has proved to be steady. The wait blocks, so it is not repeated. */
const checkedLogs = new WeakSet<object>()

/**
 * The option `newestBy` of a write stream.
 *
 * Invariant: a correction replaces the only record that its key has. So a reader of one key can start over at it.
 */
export class NewestBy {
  /** Whether the last offered record had another revision or none before its schema ran. */
  isFromSchema = false
  readonly #log: LogBackend<unknown, never>
  readonly #newestBy: (record: never) => unknown

  constructor(newestBy: (record: never) => unknown, log: LogBackend<unknown, never>) {
    this.#newestBy = newestBy
    this.#log = log
  }

  /** Whether a later record can be compared with this new one. An unconverted one need not be decoded for that. */
  isComparable(offer: Offer): boolean {
    return (!offer.isConverted && hasValue(this.#asWritten(offer.data))) || this.#revisionOf(offer) !== undefined
  }

  /** The revision that the record would have after `stored`, or as a new one. */
  #revisionOf({ key, payload, entry, data, isConverted }: Offer, stored?: EntryMetadata): Revision | undefined {
    const { writer, lastIndex, encoding } = this.#log
    const { version = 0, term = entry?.term ?? 0 } = stored ?? {}
    const timestamp = toEpochMs(entry?.timestamp ?? writer.conditions.now())
    const metadata: EntryMetadata = { index: lastIndex + 1, term, timestamp, checksum: 0, key, version: version + 1 }
    if (entry?.headers) metadata.headers = entry.headers
    // Unlike the read that follows, the trial says how to mend an upcast.
    trialOf(payload)?.(metadata)
    const revision = this.#read(payload, metadata)
    this.isFromSchema = isConverted && hasValue(revision) && `${this.#asWritten(data)?.value}` !== `${revision!.value}`
    if (!this.isFromSchema || checkedLogs.has(this.#log)) return revision

    // A default or a renamed field is steady. A revision from the clock would make an original newer than its corrections.
    waitForClock()
    const again = encodeOwned(encoding, sourceValue(data) as never)
    if (this.#read(again, metadata)?.value !== revision!.value) throw generatedRevision()
    checkedLogs.add(this.#log)
    return revision
  }

  #asWritten(data: unknown): Revision | undefined {
    const revision = attempt(() => this.#call(sourceValue(data)))
    return revision === FAILED ? undefined : (revision as Revision | undefined)
  }

  /** Says how the record compares with a `stored` one of its key. */
  compare(offer: Offer, stored: Entry<Buffer>): Order | WalError {
    const known = this.#read(stored.data, stored)
    if (known === undefined) throw noStoredRevision(stored.index)
    const offered = this.#revisionOf(offer, stored)
    if (offered === undefined) return noRevision(offer.key)
    // A number may be seconds, microseconds or a day such as 20260302. Only a stand-in for no value, such as 0, is certainly older.
    if (offered.isTime !== known.isTime && offered.value > 0 && known.value > 0) throw mixedRevisions(offer.key)
    if (offered.value < known.value) return 'older'
    const ahead = offered.value > known.value ? 1 : (offered.finer ?? 0) - (known.finer ?? 0)
    return ahead < 0 ? 'older' : ahead > 0 ? 'newer' : 'equal'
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

  #read(payload: Uint8Array, entry: EntryMetadata): Revision | undefined {
    const { encoding } = this.#log
    return this.#call(decodeData(encoding, Buffer.from(payload), entry.index, entry))
  }

  #call(record: unknown): Revision | undefined {
    const newestBy = this.#newestBy
    return toRevision(refusePromise('newestBy', newestBy(record as never)))
  }
}

const hasValue = (revision: Revision | undefined) => revision !== undefined && revision.value !== -Infinity

function toRevision(given: unknown): Revision | undefined {
  // A row that was never changed often has no value.
  if (given == null || given === '') return { value: -Infinity, isTime: false }
  if (typeof given === 'bigint' || Number.isFinite(given)) return { value: given as number | bigint, isTime: false }
  if (typeof given === 'string' && /^\d+$/.test(given)) return { value: BigInt(given), isTime: false }

  const ms = typeof given === 'string' ? parseTime(given) : toEpochMs(given as Date)
  if (!Number.isInteger(ms)) return undefined
  const finer = typeof given === 'string' ? /\.\d{3}(\d{1,6})/.exec(given)?.[1] : undefined
  return { value: ms, isTime: true, finer: finer === undefined ? 0 : Number(finer.padEnd(6, '0')) }
}

/** Whether the key has only a record and its corrections. Otherwise, a rerun would replace an event that was appended to it. */
export function isReplaceable(latest: EntryMetadata): boolean {
  return latest.version === 1 || latest.replacesIndex !== undefined
}
