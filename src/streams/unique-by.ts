import { conversionCount } from '../codec/encodings/conversion.js'
import { acquireScratch, encodeToScratch, releaseScratch } from '../codec/encodings/encoding.js'
import { VerbatimLine } from '../codec/encodings/verbatim.js'
import { asCopy } from '../core/depth.js'
import type { RotationValue } from '../core/backend/admission.js'
import type { LogBackend, StoredEntries } from '../core/backend/log.js'
import { refusedResult, refusePromise } from '../core/callbacks.js'
import { isDeletion } from '../core/deletions.js'
import { isErased } from '../core/erased.js'
import { WalError } from '../core/errors.js'
import { isValidKey, MAX_KEY_BYTES, NEWEST_RECORD } from '../core/keys.js'
import type { Entry, EntryInput, EntryOptions } from '../core/types/entries.js'
import type { StreamInputOptions } from '../core/types/write-streams.js'
import { invalidOption, show, toEpochMs } from '../core/validate.js'
import { isSameInput, isSameRecord } from './atomic-appender.js'
import { sourceValue } from './producer.js'
import { recordError } from './record-error.js'
import type { RotateBy } from './rotate-by.js'
import { alwaysFittingBytes, assertBatchFits } from './unstorable.js'

/** One record from a clock that is years ahead would otherwise block the log, from the day on which it is deleted. */
const MAX_AHEAD_MS = 86_400_000
/** Entries that a log without blocking reads fetches at once. */
const FETCHED_ENTRIES = 512

/** The index of a new entry, or why there is none. After 'unloaded', await load() and repeat the call. */
export type Outcome = number | 'repeat' | 'unloaded' | WalError

/**
 * The options `uniqueBy` and `timeOf` of a write stream. A record's id is the key of its entry, so nothing else is stored,
 * and the first copy and its id are committed together.
 *
 * An id leaves with its entry. So the producer NEWEST_RECORD follows the highest `timeOf` that was stored, and its state
 * before the log's first entry is the time of the newest deleted record. Only a later record is certainly new.
 */
export class UniqueBy {
  repeats = 0
  /** The stream may finish only once the first copies of its repeats are durable, whichever stream has accepted them. */
  lastMatched = 0
  readonly #log: LogBackend<unknown, never>
  readonly #uniqueBy: (record: never) => unknown
  readonly #timeOf: ((record: never) => unknown) | undefined
  readonly #rotateBy: RotateBy | undefined
  readonly #stored: StoredEntries | undefined
  readonly #fittingBytes: number
  #fetched: readonly Entry<Buffer>[] = []
  #wanted: number | undefined
  #forgotten = { firstIndex: 1, time: -Infinity }
  #latestAllowed = 0
  #isFirst = true

  constructor(call: string, log: LogBackend<unknown, never>, options: StreamInputOptions, rotateBy?: RotateBy) {
    this.#log = log
    this.#uniqueBy = options.uniqueBy!
    this.#timeOf = options.timeOf
    this.#rotateBy = rotateBy
    this.#stored = log.storedEntries?.()
    this.#fittingBytes = alwaysFittingBytes(log.sizeLimits)

    const { retention, firstIndex } = log.writer.conditions
    if (retention === 'consumed') throw invalidOption(WITH_DELETE_CONSUMED)
    if (this.#timeOf === undefined && (retention !== undefined || firstIndex > 1)) throw needsTime()
    if (call === 'appendTo()' && this.#stored === undefined)
      throw invalidOption("appendTo() cannot use 'uniqueBy' on JetStream. Use transform() instead")
  }

  /** Returns an error if the record is at fault, and throws if the program or the log is. */
  append(chunk: unknown, entry: EntryInput<unknown> | undefined): Outcome {
    acquireScratch()
    try {
      return this.#append(chunk, entry)
    } finally {
      releaseScratch()
    }
  }

  #append(chunk: unknown, entry: EntryInput<unknown> | undefined): Outcome {
    const data = entry === undefined ? chunk : entry.data
    const conversions = data instanceof VerbatimLine ? 0 : conversionCount()
    let payload: Uint8Array
    try {
      payload = encodeToScratch(this.#log.encoding, data as never)
    } catch (error) {
      return recordError(error)
    }

    const record = sourceValue(chunk)
    const key = this.#idOf(record, entry)
    if (payload.length > this.#fittingBytes || entry?.headers !== undefined) {
      try {
        assertBatchFits([{ ...entry, key, data: payload }], this.#timeOf && NEWEST_RECORD, this.#log.sizeLimits)
      } catch (error) {
        return recordError(error)
      }
    }
    const rotationValue = this.#rotateBy?.valueFor(chunk)

    // An export usually repeats its rows in their earlier order, which spares the lookup.
    const next = this.#stored?.matchNext(key, payload)
    if (next !== undefined) return this.#repeat(next)

    // No code of the application runs between the lookup and the append.
    const time = this.#timeOf && this.#checkedTime(record)
    const latest = this.#log.writer.conditions.latest(key)
    if (latest.index === 0) return this.#appendNew(key, payload, entry, time, rotationValue)
    if (this.#stored?.match(latest.index, key, payload)) return this.#repeat(latest.index)

    const isConverted = data instanceof VerbatimLine ? payload !== data.bytes : conversionCount() > conversions
    return this.#compare(key, latest, Buffer.from(payload), isConverted ? this.#unconverted(data) : undefined)
  }

  #repeat(index: number): 'repeat' {
    this.repeats++
    if (index > this.lastMatched) this.lastMatched = index
    return 'repeat'
  }

  #idOf(record: unknown, entry: EntryInput<unknown> | undefined): string {
    const uniqueBy = this.#uniqueBy
    const id = uniqueBy(record as never)
    const key = typeof id === 'bigint' || Number.isSafeInteger(id) ? String(id) : id
    if (typeof key !== 'string' || !isValidKey(key)) {
      refusePromise('uniqueBy', id)
      throw refusedResult(
        `uniqueBy() must return a string of 1 to ${MAX_KEY_BYTES} bytes or a safe integer, got ${show(id)}. To pass such records to onInvalid, let the log's schema reject them`,
      )
    }
    if (entry !== undefined && ((entry.key ?? key) !== key || (entry.expectedVersion ?? entry.deletes) !== undefined))
      throw invalidOption("With 'uniqueBy', the id is the key, so an entry cannot have another key, 'expectedVersion' or 'deletes'")
    return key
  }

  #checkedTime(record: unknown): number {
    const timeOf = this.#timeOf!
    const given = refusePromise('timeOf', timeOf(record as never))
    const time = typeof given === 'string' && /^\d{4}-\d\d/.test(given) ? Date.parse(given) : toEpochMs(given as number)
    if (Number.isFinite(time)) return Math.max(0, Math.floor(time))
    throw refusedResult(`timeOf() must return a Date, milliseconds or an ISO 8601 string, got ${show(given)}`)
  }

  // ---- A new id

  #appendNew(
    key: string,
    payload: Uint8Array,
    entry: EntryOptions | undefined,
    time: number | undefined,
    rotationValue: RotationValue | undefined,
  ): Outcome {
    const { conditions, admission } = this.#log.writer
    if (this.#isFirst && this.#log.committedIndex >= conditions.firstIndex && this.#log.keyIndex.hasNoKeys)
      throw invalidOption(WITHOUT_IDS)
    this.#isFirst = false

    const newest = conditions.newestRecord
    if (time === undefined) {
      if (conditions.firstIndex > 1 || newest !== undefined) throw needsTime()
      return admission.acceptFirst(key, payload, entry, undefined, rotationValue)
    }

    if (time > this.#latestAllowed) this.#latestAllowed = Date.now() + MAX_AHEAD_MS
    if (time > this.#latestAllowed)
      return new WalError('WAL_INVALID_ENTRY', `The time of record ${show(key)} is more than a day ahead.`, { key })
    const forgotten = this.#forgottenUpTo()
    if (forgotten === undefined) return 'unloaded'
    if (time <= forgotten) return tooOld(key, forgotten)

    // Entries that were stored without a time can be as recent as now.
    const raised = newest === undefined && this.#log.lastIndex > 0 ? Math.max(time, Date.now()) : time
    return admission.acceptFirst(key, payload, entry, raised > (newest ?? -1) ? raised : undefined, rotationValue)
  }

  /** The time of the newest record that the log has deleted. */
  #forgottenUpTo(): number | undefined {
    const log = this.#log
    const { firstIndex, newestRecord } = log.writer.conditions
    if (firstIndex === this.#forgotten.firstIndex) return this.#forgotten.time

    let time: number | undefined
    if (firstIndex > log.committedIndex) time = newestRecord ?? Date.now()
    else {
      // JetStream has no earlier states. A record is not stored before it happens, which gives a bound there too.
      const state = this.#stored && log.keyIndex.producersAt(firstIndex - 1).get(NEWEST_RECORD)
      time = state === undefined ? this.#entryAt(firstIndex)?.timestamp : Number(state.sequence)
    }
    if (time !== undefined) this.#forgotten = { firstIndex, time }
    return time
  }

  // ---- A known id with other bytes

  #compare(key: string, latest: { index: number; version: number }, sent: Buffer, given: Buffer | undefined): Outcome {
    const { encoding, keyIndex, writer, committedIndex } = this.#log
    const range = { firstIndex: writer.conditions.firstIndex, lastIndex: Math.min(latest.index - 1, committedIndex) }
    const indexes = [latest.index]
    if (latest.version > 1) keyIndex.visit(key, range, index => indexes.push(index) > 0)

    for (const index of indexes) {
      const stored = this.#entryAt(index)
      if (stored === undefined) return 'unloaded'
      if (isErased(stored) || isDeletion(stored)) continue
      if (isSameRecord(encoding, stored, sent) || isSameInput(encoding, stored, sent, given)) return this.#repeat(index)
    }
    return otherData(key, latest.index)
  }

  #unconverted(data: unknown): Buffer {
    if (data instanceof VerbatimLine) return data.bytes
    return Buffer.from(asCopy(() => this.#log.encoding.encode(data as never)))
  }

  // ---- Reading

  #entryAt(index: number): Entry<Buffer> | undefined {
    const entry = this.#stored?.get(index) ?? this.#fetched.findLast(fetched => fetched.index === index)
    if (entry === undefined) this.#wanted = index
    return entry
  }

  /** Returns undefined if no record is waiting for an entry. */
  load(): Promise<void> | undefined {
    const index = this.#wanted
    this.#wanted = undefined
    return index === undefined ? undefined : this.#fetch(index)
  }

  /** Never called, because appendTo() is refused where entries must be fetched. */
  loadNow(): void {}

  async #fetch(index: number): Promise<void> {
    await this.#log.committed(index)
    const length = Math.min(FETCHED_ENTRIES, this.#log.committedIndex - index + 1)
    const indexes = Array.from({ length }, (_, i) => index + i)
    // The earlier ones stay for a while, because one record can need several versions of its key.
    this.#fetched = [...this.#fetched.slice(-8 * FETCHED_ENTRIES), ...(await this.#log.getStored(indexes, 1 << 20))]
  }
}

const WITHOUT_IDS =
  "The entries of this log have no ids, so 'uniqueBy' would store their records again. Nothing was appended. Use a new log, and pipe the data of these entries into it first"

const WITH_DELETE_CONSUMED =
  "'uniqueBy' cannot be used with retention.deleteConsumed: the log could forget an id at once. Use only maxAgeMs or maxBytes"

function needsTime(): WalError {
  return invalidOption(
    "This log deletes old entries, and forgets their ids. So 'uniqueBy' also needs 'timeOf', which returns a time that is the same in each copy of a record, as in timeOf: row => row.createdAt",
  )
}

function tooOld(key: string, time: number): WalError {
  const message = `Record ${show(key)} may be a repeat: the log has deleted records up to ${new Date(time).toISOString()}, and this one is no newer. It was not stored. To continue after such records, pass onInvalid. To accept them, keep entries for longer.`
  return new WalError('WAL_TRUNCATED', message, { key, lost: 'before' })
}

function otherData(key: string, index: number): WalError {
  const message = `Entry ${index} has the id ${show(key)} with other data, or has deleted it. This record was not stored. To store corrections, make the record's revision a part of its id, in a new log. To continue after such records, pass onInvalid.`
  return new WalError('WAL_MISMATCH', message, { key, index })
}
