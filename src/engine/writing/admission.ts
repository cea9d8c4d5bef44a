import {
  acquireScratch,
  encodeData,
  encodeOwned,
  encodeToScratch,
  isPassThrough,
  releaseScratch,
} from '../../codec/encodings/encoding.js'
import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import type {
  AcceptBatchOptions,
  AcceptOptions,
  BatchEntry,
  NumberedChunks,
  RotationValue,
} from '../../common/backend/admission.js'
import { BatchSize } from '../../common/batch-limits.js'
import { metadataBytes } from '../../common/entry.js'
import { isErased } from '../../common/erased.js'
import type { WalError } from '../../common/errors.js'
import {
  COMMAND,
  diffProducers,
  NEWEST_RECORD,
  newestRecordState,
  type ProducerChange,
  type ProducerState,
  type ProducerStates,
} from '../../common/keys.js'
import type { LogStatus } from '../../common/status.js'
import type { Encoding, EntryInput, EntryOptions } from '../../common/types/entries.js'
import type { IndexRange } from '../../common/types/reports.js'
import { assertExpected } from '../errors.js'
import type { AppendConditions, Assignment } from './append-conditions.js'
import type { Backlog } from './backlog.js'
import type { CommitBuilder } from './commit-builder.js'
import { isInvariantViolation } from './errors.js'
import type { QueuedCommit } from './queued-commit.js'
import type { Watermarks } from './watermarks.js'

const NO_METADATA: EntryOptions = {}
const NO_KEYS: Assignment['keys'] = []

/** What admission needs of its `LogWriter`, which documents each member. */
interface AdmittingWriter<Commit extends QueuedCommit> {
  readonly status: LogStatus
  readonly watermarks: Watermarks
  readonly conditions: AppendConditions
  readonly backlog: Backlog
  /** The backend creates it after the `Admission`. */
  readonly builder: CommitBuilder<Commit>
  assertAccepting(): void
  prepareFor(assignment: Assignment): void
  rotateIfChanged(value: RotationValue): void
  queueProducerChange(change: ProducerChange): Promise<unknown>
  flush(): Promise<void>
  sync(): Promise<void>
  fail(failure: WalError): WalError
}

/**
 * The synchronous half of an append: it encodes the data, checks the conditions, and adds the entries to the open commit
 * and to the backlog. It does no I/O. `Log` and `LogBackend` document the public methods.
 *
 * Every entry passes through #addEntry() or #admitBatch(), and every producer change without an entry through
 * #changeProducer(). Each updates the in-memory state before it returns, so the next call is checked against its effect.
 */
export class Admission<In, Commit extends QueuedCommit> {
  readonly #writer: AdmittingWriter<Commit>
  readonly #watermarks: Watermarks
  readonly #conditions: AppendConditions
  readonly #backlog: Backlog
  readonly #encoding: Encoding<In, unknown>
  readonly #needsNoEncoding: (data: unknown) => data is Uint8Array

  constructor(writer: AdmittingWriter<Commit>, encoding: Encoding<In, unknown>) {
    this.#writer = writer
    this.#watermarks = writer.watermarks
    this.#conditions = writer.conditions
    this.#backlog = writer.backlog
    this.#encoding = encoding
    this.#needsNoEncoding = isPassThrough(encoding)
  }

  encode(data: In, metadata?: EntryOptions): Uint8Array {
    // The bytes of a line stay valid until the stream's next write, and this log copies what it accepts at once.
    const payload = this.#encodeWith(data instanceof VerbatimLine ? encodeData : encodeOwned, data)
    const { builder } = this.#writer
    builder.assertEntryFits(payload, metadata && metadataBytes(metadata, builder.maxEntryBytes))
    return payload
  }

  accept(data: In, options?: AcceptOptions): number {
    try {
      this.#encodeAndAdmit(data, options)
    } catch (error) {
      throw this.#withCallerStack(error)
    }
    return this.#watermarks.lastIndex
  }

  append(data: In, options?: AcceptOptions): Promise<number> {
    try {
      return this.#encodeAndAdmit(data, options).wait(this.#watermarks.lastIndex, options?.signal)
    } catch (error) {
      return this.#conditions.confirmRejection(this.#withCallerStack(error))
    }
  }

  acceptBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): IndexRange {
    return this.#admitBatch(this.#encodeBatch(entries), entries, options).range
  }

  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options: AcceptBatchOptions = {}): IndexRange {
    if (entries.length === 1 && !needsBatch(options)) {
      this.#writer.assertAccepting()
      const entry = entries[0]!
      const assignment = this.#conditions.checkEntry(entry, options)
      if (options.rotationValue !== undefined) this.#writer.rotateIfChanged(options.rotationValue)
      this.#admit(entry.data, entry, assignment)
      const { lastIndex } = this.#watermarks
      return { firstIndex: lastIndex, lastIndex, count: 1 }
    }
    const payloads = entries.map(entry => entry.data)
    return this.#admitBatch(payloads, entries, options).range
  }

  acceptPayloads(payloads: readonly Uint8Array[]): IndexRange {
    if (payloads.length === 1) return this.acceptEncoded([{ data: payloads[0]! }])
    return this.#admitBatch(payloads, new Array<EntryOptions>(payloads.length).fill(NO_METADATA)).range
  }

  /**
   * The entry before has passed the checks of the producer in this same call stack. They hold for the next sequence too,
   * because the caller has leased the id.
   *
   * chunkAt() runs user code, which may call any method of the log. So each entry is recorded completely before the next
   * call, and the status is checked after it. The caller counts on consecutive indexes, so another append ends the loop.
   */
  acceptNumbered({ last, chunkAt, checksum }: NumberedChunks): ProducerState {
    let producer = last
    let { lastIndex } = this.#watermarks
    try {
      for (let offset = 0; !this.#backlog.needsDrain; offset++) {
        const chunk = chunkAt(offset)
        if (chunk === undefined || lastIndex !== this.#watermarks.lastIndex) break
        this.#writer.assertAccepting()
        const { payload, input, rotationValue } = chunk
        const next = { id: last.id, sequence: producer.sequence + 1n, checksum: checksum(input, producer.checksum!) }
        if (rotationValue !== undefined) this.#writer.rotateIfChanged(rotationValue)
        this.#addEntry(payload, NO_METADATA, { lastIndex: lastIndex + 1, keys: NO_KEYS, producer: next })
        this.#conditions.producerAccepted(++lastIndex, next)
        producer = next
      }
    } catch {
      // A rejected entry has no effect. The caller passes it to acceptEncoded(), which reports this error or the log's failure.
    }
    return producer
  }

  acceptFirst(
    key: string,
    payload: Uint8Array,
    options: EntryOptions | undefined,
    newestRecord: number | undefined,
    rotationValue: RotationValue | undefined,
  ): number {
    this.#writer.assertAccepting()
    const index = this.#watermarks.lastIndex + 1
    const producer = newestRecord === undefined ? undefined : newestRecordState(newestRecord)
    if (producer !== undefined) this.#conditions.assertRoomFor(producer.id)
    if (rotationValue !== undefined) this.#writer.rotateIfChanged(rotationValue)
    const keys = [{ index, key, version: 1, firstVersion: undefined }]
    this.#admit(payload, options ?? NO_METADATA, { lastIndex: index, keys, producer })
    return index
  }

  appendBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): Promise<IndexRange> {
    try {
      const payloads = options?.[COMMAND]?.payloads ?? this.#encodeBatch(entries)
      const { commit, range: indexes } = this.#admitBatch(payloads, entries, options)
      const range =
        options?.key === undefined ? indexes : { ...indexes, version: this.#conditions.version(options.key) }
      if (commit !== undefined) return commit.wait(range, options?.signal)
      const producer = options?.producer
      // This waits even if the batch was ignored, because its caller relies on a sequence that may still be queued.
      return producer ? this.#conditions.producerCommitted(producer.id).then(() => range) : Promise.resolve(range)
    } catch (error) {
      return this.#conditions.confirmRejection(this.#withCallerStack(error))
    }
  }

  /**
   * Gives the error a stack that reaches the caller. V8 records ten frames, which is too few from inside admission. An
   * error that several callers share is left unchanged.
   */
  #withCallerStack(error: unknown): unknown {
    if (this.#writer.status === 'open' && error instanceof Error) Error.captureStackTrace(error, this.#withCallerStack)
    return error
  }

  #encodeAndAdmit(data: In, options: AcceptOptions | undefined): Commit {
    if (options === undefined && this.#needsNoEncoding(data)) {
      this.#writer.assertAccepting()
      return this.#admit(data, undefined, undefined)
    }
    acquireScratch()
    try {
      const payload = this.#encodeAndCheck(data, options)
      return this.#admit(payload, options, options && this.#conditions.checkEntry(options, options))
    } finally {
      releaseScratch()
    }
  }

  /** Encodes into the scratch buffer, which the caller must have acquired, and checks the append's conditions. */
  #encodeAndCheck(data: In, options: AcceptOptions | undefined): Uint8Array {
    this.#writer.assertAccepting()
    const payload = this.#encodeWith(encodeToScratch, data)
    // The encoder is user code, which may have appended to or closed the log.
    this.#writer.assertAccepting()
    if (options?.expectedLastIndex !== undefined) assertExpected(options.expectedLastIndex, this.#watermarks.lastIndex)
    return payload
  }

  #encodeWith(encode: typeof encodeData, data: In): Uint8Array {
    try {
      return encode(this.#encoding, data, this.#writer.builder.maxEntryBytes)
    } catch (error) {
      // V8 records ten frames, and encoders throw from so deep that the caller of append() would be missing.
      Error.captureStackTrace(error as Error, this.#encodeWith)
      throw error
    }
  }

  #encodeBatch(entries: readonly EntryInput<In>[]): Uint8Array[] {
    this.#writer.assertAccepting()
    const payloads: Uint8Array[] = []
    const size = new BatchSize(this.#writer.builder)
    for (const entry of entries) {
      const { data } = entry
      const payload = isErased(entry)
        ? new Uint8Array(0)
        : this.#needsNoEncoding(data)
          ? data
          : this.#encodeWith(encodeOwned, data)
      this.#writer.builder.assertEntryFits(payload)
      payloads.push(size.add(payload))
    }
    return payloads
  }

  /** Like #admitBatch() for one entry, but without its ten or so arrays and objects. */
  #admit(payload: Uint8Array, options: EntryOptions | undefined, assignment: Assignment | undefined): Commit {
    if (assignment !== undefined) this.#writer.prepareFor(assignment)
    const commit = this.#addEntry(payload, options, assignment)
    if (assignment !== undefined) this.#conditions.accepted(assignment)
    return commit
  }

  #addEntry(payload: Uint8Array, options: EntryOptions | undefined, assignment: Assignment | undefined): Commit {
    const { builder } = this.#writer
    const { openCommit } = builder
    const bytesBefore = openCommit === undefined ? 0 : openCommit.bytes
    try {
      const commit = builder.add(payload, options, assignment)
      this.#backlog.add(commit.bytes - (commit === openCommit ? bytesBefore : 0), 1)
      return commit
    } catch (error) {
      throw isInvariantViolation(error) ? this.#writer.fail(error) : error
    }
  }

  #admitBatch(
    payloads: readonly Uint8Array[],
    metadata: readonly BatchEntry[],
    options: AcceptBatchOptions = {},
  ): { commit?: Commit; range: IndexRange } {
    this.#writer.assertAccepting()
    const { lastIndex } = this.#watermarks
    const count = payloads.length
    const range = { firstIndex: lastIndex + 1, lastIndex: lastIndex + count, count }
    if (count === 0 && options.producer !== undefined && this.#conditions.hasReached(options.producer)) return { range }
    if (options.expectedLastIndex !== undefined) assertExpected(options.expectedLastIndex, lastIndex)
    const assignment = this.#conditions.check(metadata, options)
    if (count === 0) {
      if (assignment?.producer !== undefined) this.#changeProducer(assignment.producer)
      return { range }
    }
    if (assignment !== undefined) this.#writer.prepareFor(assignment)
    const { builder } = this.#writer
    const { openCommit } = builder
    const bytesBefore = openCommit === undefined ? 0 : openCommit.bytes
    try {
      const commit = builder.addBatch(payloads, metadata, options.transactionId, assignment)
      if (assignment !== undefined) this.#conditions.accepted(assignment)
      this.#backlog.add(commit.bytes - (commit === openCommit ? bytesBefore : 0), count)
      return { commit, range }
    } catch (error) {
      throw isInvariantViolation(error) ? this.#writer.fail(error) : error
    }
  }

  // ---- Producers

  setNewestRecord(time: number): void {
    this.#writer.assertAccepting()
    this.#conditions.assertRoomFor(NEWEST_RECORD)
    this.#changeProducer(newestRecordState(time))
  }

  async deleteProducer(id: string): Promise<void> {
    this.#writer.assertAccepting()
    this.#conditions.assertNotLeased(id)
    // An earlier call may have removed the producer without being durable yet.
    if (!this.#conditions.producers().has(id)) return this.#writer.flush()
    this.#changeProducer({ id, sequence: undefined })
    await this.#writer.sync()
  }

  async replaceProducers(states: ProducerStates): Promise<void> {
    const changes = diffProducers(this.#conditions.producers(), states)
    if (changes.length === 0) return
    this.#writer.assertAccepting()
    for (const change of changes) this.#changeProducer(change)
    await this.#writer.sync()
  }

  #changeProducer(change: ProducerChange): void {
    this.#conditions.changeQueued(change, this.#writer.queueProducerChange(change))
  }
}

/** Whether an option is set that #admit() does not handle. It names those that it does, so a new one is never ignored. */
function needsBatch(options: AcceptBatchOptions): boolean {
  for (const name in options) {
    const isForEntry = name === 'producer' || name === 'lease' || name === 'rotationValue'
    if (!isForEntry && options[name as keyof AcceptBatchOptions] !== undefined) return true
  }

  // The loop does not see symbols.
  return options[COMMAND] !== undefined
}
