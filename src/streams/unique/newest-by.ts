import { decodeData, inputFor } from '../../codec/encodings/encoding.js'
import { trialOf } from '../../codec/encodings/upcast-trial.js'
import type { RotationValue } from '../../common/backend/admission.js'
import type { LogBackend } from '../../common/backend/log.js'
import { refusedResult, refusePromise } from '../../common/callbacks.js'
import type { WalError } from '../../common/errors.js'
import { REPLACES, replacesHeader } from '../../common/replaced.js'
import type { Entry, EntryMetadata, EntryOptions } from '../../common/types/entries.js'
import { show, toEpochMs } from '../../common/validate.js'
import { parseTime } from './record-times.js'
import { correctionTooLarge, mixedRevisions } from './unique-errors.js'

/** A record whose id the log has with other data. */
interface Offer {
  readonly payload: Buffer
  readonly entry: EntryOptions | undefined
  readonly rotationValue: RotationValue | undefined
}

/** `<` can compare two values of one kind. As text, '10' would be older than '9', and the offset of a time would be ignored. */
interface Revision {
  readonly value: number | bigint
  readonly isTime: boolean
}

export type Order = 'older' | 'equal' | 'newer'

/**
 * The option `newestBy` of a write stream.
 *
 * Invariant: a correction replaces the only record that its key has. So a reader of one key can start over at it.
 */
export class NewestBy {
  readonly #log: LogBackend<unknown, never>
  readonly #newestBy: (record: never) => unknown

  constructor(newestBy: (record: never) => unknown, log: LogBackend<unknown, never>) {
    this.#newestBy = newestBy
    this.#log = log
  }

  /** Says how the record compares with a `stored` one of its key. */
  compare({ payload, entry }: Offer, stored: Entry<Buffer>): Order {
    const { writer, lastIndex } = this.#log
    const { key, version, term } = stored
    const timestamp = toEpochMs(entry?.timestamp ?? writer.conditions.now())
    const metadata: EntryMetadata = { index: lastIndex + 1, term, timestamp, checksum: 0, key, version: version! + 1 }
    if (entry?.headers) metadata.headers = entry.headers
    const known = this.#revisionOf(stored.data, stored)
    // Unlike the read that follows, the trial says how to mend an upcast.
    trialOf(payload)?.(metadata)
    const offered = this.#revisionOf(payload, metadata)
    // A number may be seconds, microseconds or a day such as 20260302. Only a stand-in for no value, such as 0, is certainly older.
    if (offered.isTime !== known.isTime && offered.value > 0 && known.value > 0) throw mixedRevisions(key!)
    if (offered.value < known.value) return 'older'
    return offered.value > known.value ? 'newer' : 'equal'
  }

  /** Appends the record as the correction of its key's `latest` entry, and returns its index. */
  correct({ payload, entry, rotationValue }: Offer, latest: Entry<Buffer>): number | WalError {
    const { writer } = this.#log
    const { key, version } = latest
    // The condition fails only if the application's function has appended to this key.
    const input = {
      ...entry,
      key,
      data: payload,
      expectedVersion: version,
      [REPLACES]: replacesHeader(latest, latest.data),
    }
    try {
      return writer.admission.acceptEncoded([input], { rotationValue }).lastIndex
    } catch (error) {
      if ((error as WalError).code !== 'WAL_ENTRY_TOO_LARGE') throw error
      return correctionTooLarge(key!, latest.index, error)
    }
  }

  #revisionOf(payload: Buffer, entry: EntryMetadata): Revision {
    const newestBy = this.#newestBy
    const { encoding } = this.#log
    const record = decodeData(encoding, inputFor(encoding, payload), entry.index, entry)
    return toRevision(refusePromise('newestBy', newestBy(record as never)))
  }
}

function toRevision(given: unknown): Revision {
  // A row that was never changed often has no value.
  if (given == null || given === '') return { value: -Infinity, isTime: false }
  if (typeof given === 'bigint' || Number.isFinite(given)) return { value: given as number | bigint, isTime: false }
  if (typeof given === 'string' && /^\d+$/.test(given)) return { value: BigInt(given), isTime: false }

  const ms = typeof given === 'string' ? parseTime(given) : toEpochMs(given as Date)
  if (!Number.isInteger(ms))
    throw refusedResult(`newestBy() must return a number, a Date or an ISO 8601 string, got ${show(given)}`)
  // Databases write microseconds or nanoseconds, which parseTime() drops.
  const finerDigits = (typeof given === 'string' && /\.\d{3}(\d{1,6})/.exec(given)?.[1]) || ''
  return { value: BigInt(ms) * 1_000_000n + BigInt(finerDigits.padEnd(6, '0')), isTime: true }
}

/** Whether the key has only a record and its corrections. Otherwise, a rerun would replace an event that was appended to it. */
export function isReplaceable(latest: EntryMetadata): boolean {
  return latest.version === 1 || latest.replacesIndex !== undefined
}
