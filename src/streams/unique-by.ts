import { conversionCount } from '../codec/encodings/conversion.js'
import {
  acquireScratch,
  decodeAsStored,
  decodeData,
  encodeToScratch,
  releaseScratch,
} from '../codec/encodings/encoding.js'
import { attempt, differences, FAILED } from '../codec/encodings/json-tree.js'
import { VerbatimLine } from '../codec/encodings/verbatim.js'
import type { RotationValue } from '../core/backend/admission.js'
import type { LogBackend, StoredEntries } from '../core/backend/log.js'
import { refusedResult, refusePromise } from '../core/callbacks.js'
import { isDeletion } from '../core/deletions.js'
import { asCopy } from '../core/depth.js'
import { isErased } from '../core/erased.js'
import { WalError } from '../core/errors.js'
import { isValidKey, MAX_KEY_BYTES, NEWEST_RECORD } from '../core/keys.js'
import { REPLACES, replacesHeader } from '../core/replaced.js'
import { lacksDescriptor } from '../core/shortage.js'
import type { Entry, EntryInput } from '../core/types/entries.js'
import type { StreamInputOptions } from '../core/types/write-streams.js'
import { invalidOption, show } from '../core/validate.js'
import { printable } from '../util/printable.js'
import { sleep } from '../util/timers.js'
import { isSameInput, isSameRecord } from './atomic-appender.js'
import { FetchedEntries } from './fetched-entries.js'
import { checkUniqueBy, needsTime } from './input.js'
import { revisionOf } from './newest-by.js'
import { sourceValue } from './producer.js'
import { recordError } from './record-error.js'
import { RecordTimes } from './record-times.js'
import type { RotateBy } from './rotate-by.js'
import { withStoredValues } from './stored-values.js'
import { alwaysFittingBytes, assertBatchFits } from './unstorable.js'

const DESCRIPTOR_RETRY_MS = 100

type WriterLog = LogBackend<unknown, never>

/** The index of a new entry, or why there is none. After 'unloaded', await load() and repeat the call. */
type Outcome = number | 'repeat' | 'unloaded' | WalError

/** What the encoding and the application's functions have returned for a valid record. */
interface Candidate {
  readonly key: string
  /** The id of the record as it was written, which is the key that 0.3.0 has stored. */
  readonly writtenKey: string
  /** Whether the schema has changed more of the id than a type. Two records may then have become one. */
  readonly isRespelled: boolean
  readonly payload: Uint8Array
  readonly entry: EntryInput<unknown> | undefined
  /** The data as it was written, if a schema has converted it. */
  readonly converted: { readonly from: unknown } | undefined
  readonly time: number | undefined
  readonly rotationValue: RotationValue | undefined
}

/**
 * The option `uniqueBy` of a write stream. A record's id is the key of its entry, so nothing else is stored, and the
 * first copy and its id are committed together. A lookup also sees the queued entries of all streams, and the append
 * follows it in the same call stack, with none of the application's code in between.
 */
export class UniqueBy {
  repeats = 0
  /** The stream may finish only once the first copies of its repeats are durable, whichever stream has accepted them. */
  lastMatched = 0
  readonly #log: WriterLog
  readonly #uniqueBy: (record: never) => unknown
  readonly #newestBy: ((record: never) => unknown) | undefined
  readonly #times: RecordTimes | undefined
  readonly #rotateBy: RotateBy | undefined
  /** A file log compares in place. JetStream has to fetch its entries. */
  readonly #stored: StoredEntries | undefined
  readonly #fetched: FetchedEntries | undefined
  readonly #fittingBytes: number
  readonly #maxEntryBytes: number
  /** The record that waits for load(). The application's functions must not get it again. */
  #waiting: Candidate | undefined
  /** The error of its lookup, if that has lacked a file descriptor. */
  #shortage: unknown
  #hasCheckedLog = false

  constructor(call: string, log: WriterLog, options: StreamInputOptions, rotateBy: RotateBy | undefined) {
    checkUniqueBy(call, log, options)
    this.#log = log
    this.#uniqueBy = options.uniqueBy!
    this.#newestBy = options.newestBy
    this.#times = options.timeOf && new RecordTimes(options.timeOf, log, index => this.#entryAt(index)?.timestamp)
    this.#rotateBy = rotateBy
    this.#stored = log.storedEntries?.()
    this.#fetched = this.#stored === undefined ? new FetchedEntries(log) : undefined
    this.#fittingBytes = alwaysFittingBytes(log.writer.builder.sizeLimits)
    this.#maxEntryBytes = log.writer.builder.sizeLimits.maxEntryBytes
  }

  /** Returns an error if the record is at fault, and throws if the program or the log is. */
  append(chunk: unknown, entry: EntryInput<unknown> | undefined): Outcome {
    acquireScratch()
    try {
      const candidate = this.#waiting ?? this.#prepare(chunk, entry)
      if (!('payload' in candidate)) return candidate

      const outcome = this.#storeOrWait(candidate)
      this.#waiting = outcome === 'unloaded' ? { ...candidate, payload: Buffer.from(candidate.payload) } : undefined
      return outcome
    } finally {
      releaseScratch()
    }
  }

  /** Returns undefined if no record is waiting for an entry. */
  load(): Promise<void> | undefined {
    const isShort = this.#shortage !== undefined
    this.#shortage = undefined
    return isShort ? sleep(DESCRIPTOR_RETRY_MS) : this.#fetched?.load()
  }

  /** appendTo() cannot wait. */
  loadNow(): never {
    throw this.#shortage
  }

  // ---- The application's code

  #prepare(chunk: unknown, entry: EntryInput<unknown> | undefined): Candidate | WalError {
    this.#fetched?.release()
    const data = entry === undefined ? chunk : entry.data
    const conversions = conversionCount()
    let payload: Uint8Array
    try {
      payload = encodeToScratch(this.#log.encoding, data as never, this.#maxEntryBytes)
    } catch (error) {
      return recordError(error)
    }
    const isConverted = data instanceof VerbatimLine ? payload !== data.bytes : conversionCount() > conversions
    const converted = isConverted ? { from: data } : undefined

    const written = sourceValue(chunk)
    const record = converted ? withStoredValues(this.#log.encoding, chunk, payload, entry !== undefined) : written
    const [key, writtenKey = key] = record === written ? [this.#idOf(written)] : this.#idsOf(record, written)
    const hasOwnKey = (entry?.key ?? writtenKey) !== writtenKey
    if (hasOwnKey || (entry?.expectedVersion ?? entry?.deletes) !== undefined) throw invalidOption(OWN_KEY)
    const isRespelled = spellsDifferently(key, writtenKey)
    if (isRespelled) entry = { ...entry, data, headers: { ...entry?.headers, [WRITTEN_ID]: writtenKey } }
    if (payload.length > this.#fittingBytes || entry?.headers !== undefined) {
      try {
        assertBatchFits(
          [{ ...entry, key, data: payload }],
          this.#times && NEWEST_RECORD,
          this.#log.writer.builder.sizeLimits,
        )
      } catch (error) {
        return recordError(error)
      }
    }

    const time = this.#times?.timeOf(written)
    const rotationValue = this.#rotateBy?.valueFor(chunk)
    return { key, writtenKey, isRespelled, payload, entry, converted, time, rotationValue }
  }

  /** The function needs to accept only one of the two forms. If it counts its calls, the second has spoiled its count. */
  #idsOf(record: unknown, written: unknown): [key: string, writtenKey?: string] {
    const writtenKey = attempt(() => this.#idOf(written))
    const key = attempt(() => this.#idOf(record))
    if (key === writtenKey && key !== FAILED) return [key as string]

    const again = this.#idOf(key === FAILED ? written : record)
    if (again !== (key === FAILED ? writtenKey : key)) throw refusedResult(KEEPS_STATE)
    return writtenKey === FAILED ? [again] : [again, writtenKey as string]
  }

  #idOf(record: unknown): string {
    const uniqueBy = this.#uniqueBy
    const id = uniqueBy(record as never)
    const key = typeof id === 'bigint' || Number.isSafeInteger(id) ? String(id) : id
    if (typeof key !== 'string' || !isValidKey(key)) {
      refusePromise('uniqueBy', id)
      throw noId(id)
    }
    return key
  }

  // ---- The log

  /** A lookup changes nothing, so it can be repeated. The error of a log that has failed is final. */
  #storeOrWait(candidate: Candidate): Outcome {
    // A log that has failed or closed cannot vouch for a repeat either.
    this.#log.writer.assertOpen()
    try {
      return this.#store(candidate)
    } catch (error) {
      if (!lacksDescriptor(error)) throw error
      this.#shortage = error
      return 'unloaded'
    }
  }

  #store(candidate: Candidate): Outcome {
    const { key, writtenKey, isRespelled, payload } = candidate
    const { writer } = this.#log

    // An export usually repeats its rows in their earlier order, which spares the lookup.
    const matcher = isRespelled ? undefined : this.#stored
    const next = matcher?.matchNext(key, payload)
    if (next !== undefined) return this.#repeat(next)

    const latest = writer.conditions.latest(key)
    if (latest.index === 0 && writtenKey !== key && writer.conditions.latest(writtenKey).index > 0)
      return this.#store({ ...candidate, key: writtenKey, isRespelled: false })
    if (latest.index === 0) return this.#appendNew(candidate)
    if (matcher?.match(latest.index, key, payload)) return this.#repeat(latest.index)
    return this.#compare(candidate, latest)
  }

  #repeat(index: number): 'repeat' {
    this.repeats++
    if (index > this.lastMatched) this.lastMatched = index
    return 'repeat'
  }

  #appendNew({ key, payload, entry, time, rotationValue }: Candidate): Outcome {
    const { conditions, admission } = this.#log.writer
    if (!this.#hasCheckedLog && this.#hasEntriesWithoutIds()) throw invalidOption(WITHOUT_IDS)
    this.#hasCheckedLog = true

    const times = this.#times
    if (times === undefined) {
      // An entry without a time would hide from the streams that have one when it is deleted.
      if (conditions.firstIndex > 1 || conditions.newestRecord !== undefined) throw needsTime()
      return admission.acceptFirst(key, payload, entry, undefined, rotationValue)
    }
    return times.refusal(key, time!) ?? admission.acceptFirst(key, payload, entry, times.raisedBy(time!), rotationValue)
  }

  /** A log that has stored a time has used ids, even if retention has left only other entries. */
  #hasEntriesWithoutIds(): boolean {
    const { committedIndex, keyIndex, writer } = this.#log
    const { firstIndex, newestRecord } = writer.conditions
    return committedIndex >= firstIndex && newestRecord === undefined && keyIndex.hasNoKeys === true
  }

  /** Compares by value, with each entry of the key. It has several if the application has appended to it. */
  #compare(candidate: Candidate, latest: { index: number; version: number }): Outcome {
    const { key, writtenKey, payload, converted } = candidate
    const { encoding, keyIndex, writer, committedIndex } = this.#log
    const sent = Buffer.from(payload)
    const given = converted && this.#unconverted(converted.from)
    const range = { firstIndex: writer.conditions.firstIndex, lastIndex: Math.min(latest.index - 1, committedIndex) }
    const indexes = [latest.index]

    for (const index of indexes) {
      const stored = this.#entryAt(index)
      if (stored === undefined) return 'unloaded'
      const spelling = stored.headers?.[WRITTEN_ID] ?? key
      const isLive = !isErased(stored) && !isDeletion(stored)
      if (isLive && spellsDifferently(spelling, writtenKey)) return twoSpellings(key, index, spelling, writtenKey)
      if (isLive && (isSameRecord(encoding, stored, sent) || isSameInput(encoding, stored, sent, given)))
        return this.#repeat(index)
      if (index < latest.index) continue

      const outcome = isLive ? this.#keepNewest(candidate, sent, stored) : undefined
      if (outcome !== undefined) return outcome
      if (latest.version > 1) keyIndex.visit(key, range, index => indexes.push(index) > 0)
    }
    return otherData(key, latest.index, this.#differingFields(this.#entryAt(latest.index)!, sent))
  }

  /** Returns undefined if neither is newer. */
  #keepNewest({ key, entry }: Candidate, sent: Buffer, stored: Entry<Buffer>): Outcome | undefined {
    const newestBy = this.#newestBy
    if (newestBy === undefined) return undefined
    const { encoding, writer, lastIndex } = this.#log
    const { index, data } = stored
    const known = revisionOf(newestBy, decodeData(encoding, Buffer.from(data), index, stored))
    const next = { ...stored, index: lastIndex + 1, timestamp: writer.conditions.now(), headers: entry?.headers ?? {} }
    const offered = revisionOf(newestBy, decodeData(encoding, Buffer.from(sent), next.index, next))
    if (offered <= known) return offered < known ? this.#repeat(index) : undefined

    const correction = { ...entry, data: sent, key, [REPLACES]: replacesHeader(stored, data) }
    try {
      return writer.admission.acceptEncoded([correction], { expectedLastIndex: lastIndex }).lastIndex
    } catch (error) {
      return recordError(error)
    }
  }

  /** Only their names, because the values can be secret. */
  #differingFields(stored: Entry<Buffer>, sent: Buffer): string[] {
    if (isErased(stored) || isDeletion(stored)) return []
    const decode = (data: Buffer) => attempt(() => decodeAsStored(this.#log.encoding, Buffer.from(data), stored))
    const paths = differences(decode(stored.data), decode(sent))
    return paths.filter(path => path.length > 0).map(path => `data.${path.join('.')}`)
  }

  #unconverted(data: unknown): Buffer {
    if (data instanceof VerbatimLine) return data.bytes
    return Buffer.from(asCopy(() => this.#log.encoding.encode(data as never)))
  }

  #entryAt(index: number): Entry<Buffer> | undefined {
    return this.#stored?.get(index) ?? this.#fetched?.get(index)
  }
}

const WITHOUT_IDS =
  "The entries of this log have no ids, so 'uniqueBy' would store their records again. Nothing was appended. Use a new log, and pipe the data of these entries into it first"

const WRITTEN_ID = 'walrus-written-id'

const KEEPS_STATE =
  'uniqueBy() has returned two ids for one record. Compute the same id in an earlier stage, put it into a field, and return that field'

const OWN_KEY =
  "With 'uniqueBy', the id is the key, so an entry cannot have another key, 'expectedVersion' or 'deletes'"

function noId(id: unknown): Error {
  return refusedResult(
    `uniqueBy() must return a string of 1 to ${MAX_KEY_BYTES} bytes or a safe integer, got ${show(id)}. To skip such records, let the log's schema reject them`,
  )
}

/** A number as text is no other spelling. */
function spellsDifferently(one: string, other: string): boolean {
  return one !== other && one.replaceAll('"', '') !== other.replaceAll('"', '')
}

function twoSpellings(key: string, index: number, first: string, second: string): WalError {
  const message = `The schema makes one id of ${show(second)} and of ${show(first)}, which entry ${index} has. This record was not stored. If they are one record, skip it with 'onInvalid'. If not, take the id from a field that the schema does not convert, in a new log.`
  return new WalError('WAL_MISMATCH', message, { key, index })
}

function otherData(key: string, index: number, fields: string[] = []): WalError {
  const where = fields.length === 0 ? ', or has deleted it' : ` in ${printable(fields.join(', '), 200)}`
  const message = `Entry ${index} has the id ${show(key)} with other data${where}. This record was not stored. To store corrections, let 'newestBy' (--newest-by) return a stored field that rises with each change. Do not change the id.`
  return new WalError('WAL_MISMATCH', message, { key, index })
}
