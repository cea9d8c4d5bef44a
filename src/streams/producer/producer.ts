import { VerbatimLine } from '../../codec/encodings/verbatim.js'
import type { AcceptBatchOptions, NumberedChunks, RotationValue } from '../../common/backend/admission.js'
import type { LogReader } from '../../common/backend/log.js'
import type { AcceptedState, AdmissionControl, LogControl } from '../../common/backend/writer.js'
import { BatchSize } from '../../common/batch-limits.js'
import { refusePromise } from '../../common/callbacks.js'
import { checkSequence } from '../../common/entry.js'
import { logClosed, type WalError } from '../../common/errors.js'
import { mixedSequences, type ProducerLease, type ProducerState, storedByEmptyBatch } from '../../common/keys.js'
import { isFinished, isWorking } from '../../common/status.js'
import type { EntryInput } from '../../common/types/entries.js'
import type { IndexRange } from '../../common/types/reports.js'
import type {
  BatchChunk,
  ProducerChecks,
  StreamInputOptions,
  StreamProducerOptions,
} from '../../common/types/write-streams.js'
import { invalidOption } from '../../common/validate.js'
import { awaitedLater } from '../../util/promises.js'
import { tryGet } from '../../util/try-get.js'
import { inputOf, producerOnSharedLog } from '../input/input.js'
import { REMEDIES, type SplitterOptions } from '../input/line-splitter.js'
import { checksumChunk, checksummedEntries, checksumPayload } from './input-checksum.js'
import {
  differentInput,
  otherHistory,
  outOfOrder,
  removedEntries,
  shorterInput,
  type Wording,
} from './producer-errors.js'
import { SkippedChunks } from './skipped-chunks.js'

/** What producers need of a log. A shared log learns the indexes later, so its `Result` is not an IndexRange. */
export interface ProducerLog<In, Result> extends Pick<LogReader<unknown>, 'name' | 'status' | 'encoding'> {
  readonly writer: {
    readonly admission: Pick<AdmissionControl<In>, 'encode'> & {
      acceptBatch(entries: readonly EntryInput<In>[]): Result
      acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options: AcceptBatchOptions): Result
      /** A shared log has none, because its owner must check each chunk. */
      acceptNumbered?(chunks: NumberedChunks): ProducerState
    }
    readonly builder: LogControl['builder']
    readonly conditions: Pick<AcceptedState, 'lease'>
  }
  /** Set only for a shared log. Any other log reads its own entries. */
  readonly sharedReader?: LogReader<unknown>
}

export type Encoded = readonly EntryInput<Uint8Array>[]

/** Routes the chunks of a stream to their producers: the one in the stream's options, or those that the chunks name. */
export class StreamProducers<In, Result = IndexRange> {
  readonly #log: ProducerLog<In, Result>
  readonly #options: StreamProducerOptions<never> | undefined
  readonly #wording: Wording
  readonly #producers = new Map<string, StreamProducer<In, Result>>()
  /** The producer in the stream's options. */
  readonly #own: StreamProducer<In, Result> | undefined
  /** By id: the number of records that went to `onInvalid` since its last chunk. */
  readonly #gaps = new Map<string, number>()
  /** The producer that the next chunk is waiting for. */
  #unloaded: StreamProducer<In, Result> | undefined

  constructor(log: ProducerLog<In, Result>, streamOptions: StreamInputOptions) {
    const { input, key, producer: options } = streamOptions
    this.#log = log
    this.#wording = {
      input,
      hasOnInvalid: streamOptions.onInvalid !== undefined,
      canUseUniqueBy: input !== 'batch' && key === undefined && log.sharedReader === undefined,
      changedRecords: (streamOptions as SplitterOptions)[REMEDIES]?.changedRecords,
    }
    this.#options = options && { ...options }
    this.#own = options && this.#lease(options.id, options.sequence === undefined)
  }

  get skippedChunks(): number {
    return [...this.#producers.values()].reduce((sum, { skippedChunks }) => sum + skippedChunks, 0)
  }

  /**
   * Returns undefined if nothing was appended. After 'unloaded', await load() and repeat the call. `encoded` saves
   * encoding the entries if the caller has already done so. `rotationValue` requires it.
   */
  append(
    chunk: unknown,
    { entries, producer: own }: BatchChunk<In>,
    encoded?: Encoded,
    rotationValue?: RotationValue,
  ): Result | 'unloaded' | undefined {
    const options = this.#options
    if (own !== undefined && options !== undefined)
      throw invalidOption("The chunk and the stream both have a 'producer'. Pass it to only one of them")

    const checks = own ?? options
    if (checks === undefined) {
      if (entries.length === 0) return undefined
      return encoded === undefined
        ? this.#log.writer.admission.acceptBatch(entries)
        : this.#log.writer.admission.acceptEncoded(encoded, { rotationValue })
    }

    // An empty array has no row that `sequence` could take a position from, and numbered chunks do not count it.
    if (entries.length === 0 && (Array.isArray(chunk) || checks.sequence === undefined)) return undefined

    const { id } = checks
    const producer = this.#producers.get(id) ?? this.#lease(id, false)
    this.#unloaded = producer.isLoaded ? undefined : producer
    if (!producer.isLoaded) return 'unloaded'
    if (producer.isNumbered) return producer.appendNumbered(entries, checks, encoded, rotationValue)

    const sequence = checkSequence(
      own ? own.sequence : refusePromise('sequence', options!.sequence!(sourceValue(chunk) as never)),
    )
    const gap = this.#gaps.get(id)
    if (gap === undefined) return producer.appendAt(sequence, entries, checks, encoded, rotationValue)

    this.#gaps.delete(id)
    const contiguous = checks.contiguous && !producer.isWithinGap(sequence, gap)
    return producer.appendAt(sequence, entries, { verify: checks.verify, contiguous }, encoded, rotationValue)
  }

  /** Call it right after append() for the stream's own numbered producer. */
  appendFollowing(chunkAt: NumberedChunks['chunkAt']): number {
    return this.#own!.appendFollowing(chunkAt)
  }

  /** Records that went to `onInvalid` have used up positions of the source, which `contiguous` must not miss. */
  allowGap(id: string | undefined, records = 1): void {
    if (id !== undefined) this.#gaps.set(id, (this.#gaps.get(id) ?? 0) + records)
  }

  /** Returns undefined if no chunk is waiting for a producer. */
  load(): Promise<void> | undefined {
    return this.#unloaded?.isLoaded === false ? this.#unloaded.load() : undefined
  }

  /** Like load(), for appendTo(). Call it only after 'unloaded'. */
  loadNow(): void {
    this.#unloaded!.loadNow()
  }

  async finish(): Promise<void> {
    for (const producer of this.#producers.values()) await producer.finish()
  }

  release(): void {
    for (const producer of this.#producers.values()) producer.release()
  }

  #lease(id: string, isNumbered: boolean): StreamProducer<In, Result> {
    const producer = new StreamProducer(this.#log, id, isNumbered, this.#wording)
    this.#producers.set(id, producer)
    return producer
  }
}

/**
 * Makes a stream idempotent. Each chunk is committed atomically with a sequence number, and a rerun skips the chunks up
 * to the stored sequence.
 *
 * Without a `sequence` function, chunks are numbered from 1. A number alone does not prove that a rerun has the same
 * input, so a running CRC-32 of all chunks is stored with it and compared before anything is appended.
 *
 * An explicit sequence is only meaningful within one history of the source. The CRC-32 of its batch is stored with it,
 * and a rerun that skips chunks must arrive at that sequence with the same batch. If it ends earlier, all of its
 * chunks are compared with the log.
 */
class StreamProducer<In, Result> {
  skippedChunks = 0
  isLoaded = false
  readonly isNumbered: boolean
  readonly #log: ProducerLog<In, Result>
  readonly #id: string
  readonly #lease: ProducerLease
  readonly #wording: Wording
  readonly #skipped = new SkippedChunks()
  /** The state that earlier runs left. */
  #stored: ProducerState | undefined
  /** The state after the last chunk of this run, whether it was appended or skipped. */
  #last: ProducerState | undefined
  /** Chunks were skipped, and the stored sequence that would confirm them has not arrived yet. */
  #isUnconfirmed = false
  /** After loadNow(), resolves when `#stored` is committed. */
  #storedCommitted: Promise<unknown> | undefined

  constructor(log: ProducerLog<In, Result>, id: string, isNumbered: boolean, wording: Wording) {
    this.#log = log
    this.#wording = wording
    this.#id = id
    this.isNumbered = isNumbered
    this.#lease = log.writer.conditions.lease(id)
  }

  /** Must complete before the first chunk. */
  async load(): Promise<void> {
    this.#setStored(await this.#lease.stored())
  }

  /** Like load(), but continues from a state that may still be queued, as a direct append does. */
  loadNow(): void {
    if (this.#lease.accepted === undefined) throw producerOnSharedLog()
    if (isFinished(this.#log)) throw logClosed(this.#log.name)
    this.#setStored(this.#lease.accepted())
    this.#storedCommitted = this.#lease.stored()
    awaitedLater(this.#storedCommitted) // In finish().
  }

  #setStored(stored: ProducerState | undefined): void {
    if (stored !== undefined && this.isNumbered !== (stored.checksum !== undefined)) throw mixedSequences(stored)
    this.#stored = stored
    this.isLoaded = true
  }

  /** Whether at most `gap` positions lie between the highest known sequence and `sequence`. */
  isWithinGap(sequence: bigint, gap: number): boolean {
    return [this.#stored, this.#last].some(state => state !== undefined && sequence <= state.sequence + BigInt(gap + 1))
  }

  /** Appends the next chunk as a batch. Returns undefined if it is already stored. */
  appendNumbered(
    entries: readonly EntryInput<In>[],
    { verify = true }: ProducerChecks,
    encoded: Encoded = encodeEntries(this.#log, entries),
    rotationValue?: RotationValue,
  ): Result | undefined {
    const stored = this.#stored
    const sequence = (this.#last?.sequence ?? 0n) + 1n
    const producer = { id: this.#id, sequence, checksum: this.#checksum(entries, encoded, this.#last?.checksum ?? 0) }
    this.#last = producer
    if (stored === undefined || sequence > stored.sequence)
      return this.#log.writer.admission.acceptEncoded(encoded, { producer, lease: this.#lease, rotationValue })

    if (verify && sequence === stored.sequence && stored.checksum !== producer.checksum)
      throw differentInput(stored, this.#wording, entries)
    this.skippedChunks++
    return undefined
  }

  /** Right after appendNumbered(), appends chunks of one entry without metadata. Returns how many, which may be none. */
  appendFollowing(chunkAt: NumberedChunks['chunkAt']): number {
    const last = this.#last!
    const wasSkipped = this.#stored !== undefined && last.sequence <= this.#stored.sequence
    if (wasSkipped || this.#log.writer.admission.acceptNumbered === undefined) return 0
    this.#last = this.#log.writer.admission.acceptNumbered({ last, chunkAt, checksum: checksumPayload })
    return Number(this.#last.sequence - last.sequence)
  }

  /** Like appendNumbered(), for a chunk with an explicit sequence. */
  appendAt(
    sequence: bigint,
    entries: readonly EntryInput<In>[],
    checks: ProducerChecks,
    given?: Encoded,
    rotationValue?: RotationValue,
  ): Result | undefined {
    const { verify = true, contiguous } = checks
    const [stored, last, isEmpty] = [this.#stored, this.#last, entries.length === 0]
    const isStored = stored !== undefined && sequence <= stored.sequence
    const isBehind = last !== undefined && sequence <= last.sequence
    if (isEmpty && stored?.isEmpty && sequence === stored.sequence) this.#isUnconfirmed = false
    if (isEmpty && (isStored || isBehind)) return undefined
    if ([stored, last].some(state => state?.isEmpty && state.sequence === sequence))
      throw storedByEmptyBatch(this.#id, sequence)
    if (isBehind) throw outOfOrder(sequence, last)
    const state = { id: this.#id, sequence, checksum: undefined }
    this.#last = isEmpty ? { ...state, isEmpty } : state
    if (isStored) return this.#skip(sequence, entries, verify, given)
    // The source has no entries at the sequence of an empty batch, so a rerun need not meet it.
    if (verify && this.#isUnconfirmed && !stored!.isEmpty)
      throw this.#otherHistory(`the input went from ${last!.sequence} to ${sequence} without it`)
    this.#isUnconfirmed = false
    const encoded = given ?? encodeEntries(this.#log, entries)
    const batchChecksum = verify ? this.#checksum(entries, encoded, 0) : undefined
    const producer = { id: this.#id, sequence, batchChecksum, contiguous }
    return this.#log.writer.admission.acceptEncoded(encoded, { producer, lease: this.#lease, rotationValue })
  }

  #skip(sequence: bigint, entries: readonly EntryInput<In>[], verify: boolean, given: Encoded | undefined): undefined {
    const { sequence: storedSequence, batchChecksum } = this.#stored!
    this.#isUnconfirmed = verify && sequence < storedSequence
    if (sequence < storedSequence) this.#skipped.add(sequence, verify ? this.#tryChecksum(entries, given) : undefined)
    const isComparable = verify && sequence === storedSequence && batchChecksum !== undefined
    if (isComparable && this.#checksum(entries, encodeEntries(this.#log, entries), 0) !== batchChecksum)
      throw this.#otherHistory('the input has other entries at that sequence', entries)
    this.skippedChunks++
  }

  /** A rerun may skip a chunk that the encoding no longer accepts. */
  #tryChecksum(entries: readonly EntryInput<In>[], given: Encoded | undefined): number | undefined {
    return tryGet(() => this.#checksum(entries, given ?? encodeEntries(this.#log, entries), 0))
  }

  get #reader(): LogReader<unknown> {
    return this.#log.sharedReader ?? (this.#log as unknown as LogReader<unknown>)
  }

  /** Checks at the end of the input that the log holds exactly this input, or with explicit sequences, its last chunk. */
  async finish(): Promise<void> {
    if (this.skippedChunks > 0) await this.#storedCommitted
    // A closing log cannot be queried.
    const isOpen = isWorking(this.#log)
    if (isOpen && !this.isLoaded) await this.load()
    const sequence = this.#last?.sequence ?? 0n
    if (this.#stored?.checksum !== undefined && sequence < this.#stored.sequence)
      throw shorterInput(this.#stored, this.#wording, sequence)
    if (this.#isUnconfirmed && !(await this.#skipped.areIn(this.#reader, this.#id)))
      throw this.#otherHistory(
        `the input ended at ${sequence}, and the log has other entries there, or no longer has them`,
      )
    if (!isOpen || this.#last === undefined) return
    const current = await this.#lease.stored()
    if (current !== undefined && current.sequence >= sequence) return
    throw removedEntries(this.#id)
  }

  release(): void {
    this.#lease.release()
  }

  #checksum(inputs: readonly EntryInput<In>[], encoded: readonly EntryInput<Uint8Array>[], previous: number): number {
    return checksumChunk(checksummedEntries(this.#log.encoding, inputs, encoded), previous)
  }

  #otherHistory(problem: string, differing?: readonly EntryInput<In>[]): WalError {
    return otherHistory(this.#stored!, this.#wording, problem, differing)
  }
}

export function encodeEntries<In>({ writer }: ProducerLog<In, unknown>, entries: readonly EntryInput<In>[]): Encoded {
  const { admission, builder } = writer
  const size = new BatchSize(builder)
  return entries.map(entry =>
    inputOf(size.add(admission.encode(entry.data), entry.headers), entry.expectedVersion, entry),
  )
}

/** What `sequence` and `rotateBy` receive for a chunk. */
export function sourceValue(chunk: unknown): unknown {
  return chunk instanceof VerbatimLine ? chunk.value : chunk
}
