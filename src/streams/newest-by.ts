import { decodeData } from '../codec/encodings/encoding.js'
import { trialOf } from '../codec/encodings/upcast-trial.js'
import type { RotationValue } from '../core/backend/admission.js'
import type { LogBackend } from '../core/backend/log.js'
import { refusedResult, refusePromise } from '../core/callbacks.js'
import type { WalError } from '../core/errors.js'
import { REPLACES, replacesHeader } from '../core/replaced.js'
import type { Entry, EntryMetadata, EntryOptions } from '../core/types/entries.js'
import { show, toEpochMs } from '../core/validate.js'
import { parseTime } from './record-times.js'
import { correctionTooLarge } from './unique-errors.js'

/** A record whose id the log has with other data. */
interface Offer {
  readonly payload: Uint8Array
  readonly entry: EntryOptions | undefined
  readonly rotationValue: RotationValue | undefined
}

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

  /** Appends the record as a correction if it is newer than its key's `latest` entry, and then returns its index. */
  offer({ payload, entry, rotationValue }: Offer, latest: Entry<Buffer>): number | 'older' | 'equal' | WalError {
    const { writer, lastIndex } = this.#log
    const { key, version, term } = latest
    const timestamp = toEpochMs(entry?.timestamp ?? writer.conditions.now())
    const next = { index: lastIndex + 1, term, timestamp, checksum: 0, key, version: version! + 1 }
    const known = this.#revisionOf(latest.data, latest)
    const metadata = { ...next, ...(entry?.headers && { headers: entry.headers }) }
    // Unlike the read that follows, the trial says how to mend an upcast.
    trialOf(payload)?.(metadata)
    const offered = this.#revisionOf(payload, metadata)
    if (offered < known) return 'older'
    if (offered <= known) return 'equal' // `===` cannot compare a number with a bigint.

    // The condition fails only if the application's function has appended to this key.
    const replaces = { key, expectedVersion: version, [REPLACES]: replacesHeader(latest, latest.data) }
    try {
      return writer.admission.acceptEncoded([{ ...entry, ...replaces, data: payload }], { rotationValue }).lastIndex
    } catch (error) {
      if ((error as WalError).code !== 'WAL_ENTRY_TOO_LARGE') throw error
      return correctionTooLarge(key!, latest.index, error)
    }
  }

  /** Returns a value that `<` can compare. As text, '10' would be older than '9', and the offset of a time would be ignored. */
  #revisionOf(payload: Uint8Array, entry: EntryMetadata): number | bigint {
    const newestBy = this.#newestBy
    // A copy, because a decoder may modify its input.
    const record = decodeData(this.#log.encoding, Buffer.from(payload), entry.index, entry)
    const given = refusePromise('newestBy', newestBy(record as never))

    // A row that was never changed often has no value.
    if (given == null || given === '') return -Infinity
    if (typeof given === 'bigint' || (typeof given === 'string' && /^\d+$/.test(given))) return BigInt(given)
    const revision = typeof given === 'string' ? parseTime(given) : toEpochMs(given as number)
    if (Number.isFinite(revision)) return revision
    throw refusedResult(`newestBy() must return a number, a Date or an ISO 8601 string, got ${show(given)}`)
  }
}

/** Whether the key has only a record and its corrections. Otherwise, a rerun would replace an event that was appended to it. */
export function isReplaceable(latest: EntryMetadata): boolean {
  return latest.version === 1 || latest.replacesIndex !== undefined
}
