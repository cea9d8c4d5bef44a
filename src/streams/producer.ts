import { types } from 'node:util'
import { crc32 } from '../codec/bytes/crc32.js'
import type { Log } from '../core/backend.js'
import { checkSequence } from '../core/entry.js'
import { WalError } from '../core/errors.js'
import { mixedSequences, type ProducerLease, type ProducerState } from '../core/keys.js'
import type { EntryInput, IndexRange, StreamProducerOptions } from '../core/types.js'

/**
 * Makes a stream idempotent. Each chunk is committed atomically with a sequence number, and a rerun skips the chunks up
 * to the stored sequence.
 *
 * Without a `sequence` function, chunks are numbered from 1. A number alone does not prove that a rerun has the same
 * input, so a running CRC-32 of all chunks is stored with it and compared before anything is appended.
 */
export class StreamProducer<In> {
  skippedChunks = 0
  isLoaded = false
  readonly #log: Log<unknown, In>
  readonly #id: string
  readonly #getSequence: StreamProducerOptions<never>['sequence']
  readonly #lease: ProducerLease
  /** The state that earlier runs left. */
  #stored: ProducerState | undefined
  /** The state after the last chunk of this run, whether it was appended or skipped. */
  #last: ProducerState | undefined

  constructor(log: Log<unknown, In>, { id, sequence }: StreamProducerOptions<never>) {
    this.#log = log
    this.#id = id
    this.#getSequence = sequence
    this.#lease = log.leaseProducer(id)
  }

  /** Must complete before the first append(). */
  async load(): Promise<void> {
    const stored = await this.#lease.stored()
    const isNumbered = this.#getSequence === undefined
    if (stored !== undefined && isNumbered !== (stored.checksum !== undefined)) throw mixedSequences(stored)
    this.#stored = stored
    this.isLoaded = true
  }

  /** Appends the entries of `chunk` as a batch. Returns undefined if they are already stored. */
  append(chunk: unknown, entries: readonly EntryInput<In>[]): IndexRange | undefined {
    const [log, lease, stored] = [this.#log, this.#lease, this.#stored]
    const encoded = this.#getSequence ? undefined : entries.map(entry => ({ ...entry, data: log.encode(entry.data) }))
    const producer = encoded ? this.#nextNumbered(entries, encoded) : this.#nextExplicit(chunk)
    this.#last = producer
    if (stored === undefined || producer.sequence > stored.sequence)
      return encoded ? log.acceptEncoded(encoded, { producer, lease }) : log.acceptBatch(entries, { producer, lease })
    if (producer.sequence === stored.sequence && producer.checksum !== stored.checksum)
      throw this.#mismatch('the input differs in at least one of them')
    this.skippedChunks++
    return undefined
  }

  /** Checks at the end of the input that the log holds exactly this input, or with explicit sequences, at least it. */
  async finish(): Promise<void> {
    // A closing log ends idle streams and cannot be queried.
    const isOpen = this.#log.status === 'open' || this.#log.status === 'paused'
    if (isOpen && !this.isLoaded) await this.load()
    const sequence = this.#last?.sequence ?? 0n
    if (this.#stored?.checksum !== undefined && sequence < this.#stored.sequence)
      throw this.#mismatch(`the input ended after ${sequence}`)
    if (!isOpen || this.#last === undefined) return
    const current = await this.#lease.stored()
    if (current !== undefined && current.sequence >= sequence) return
    const message = `Entries of producer '${this.#id}' were removed by truncateAfter() or reset(). Restart the stream to resend them.`
    throw new WalError('WAL_TRUNCATED', message, { lost: 'after', producer: this.#id })
  }

  release(): void {
    this.#lease.release()
  }

  #nextNumbered(inputs: readonly EntryInput<In>[], encoded: readonly EntryInput<Uint8Array>[]): ProducerState {
    const isStructured = this.#log.encoding.name === 'structured'
    const entries = isStructured ? inputs.map(entry => ({ ...entry, data: canonicalBytes(entry.data) })) : encoded
    const sequence = (this.#last?.sequence ?? 0n) + 1n
    return { id: this.#id, sequence, checksum: checksumChunk(entries, this.#last?.checksum ?? 0) }
  }

  #nextExplicit(chunk: unknown): ProducerState {
    const sequence = checkSequence(this.#getSequence!(chunk as never))
    if (this.#last === undefined || sequence > this.#last.sequence)
      return { id: this.#id, sequence, checksum: undefined }
    // Not WAL_DUPLICATE, which callers take as proof that the chunk is stored.
    const message = `Sequence ${sequence} of producer '${this.#id}' is not greater than the previous sequence ${this.#last.sequence}. Sequences must increase; group rows that share one with input: 'batch'.`
    throw new WalError('WAL_INVALID_ENTRY', message, { producer: this.#id })
  }

  #mismatch(problem: string): WalError {
    const message = `Producer '${this.#id}' has stored ${this.#stored!.sequence} chunks, but ${problem}. Nothing was appended. Rerun with the original input, or use another producer id.`
    return new WalError('WAL_MISMATCH', message, { producer: this.#id })
  }
}

const lengthBytes = Buffer.alloc(4)
const NO_METADATA = new Uint8Array(0)

/**
 * Extends the running checksum by one chunk: the entry count, then each entry's payload and metadata, each preceded by
 * its length. Checksums are stored, so changing this makes every unfinished import fail with WAL_MISMATCH.
 */
function checksumChunk(entries: readonly EntryInput<Uint8Array>[], previous: number): number {
  let checksum = addLength(entries.length, previous)
  for (const entry of entries) {
    for (const bytes of [entry.data, serializeMetadata(entry)])
      checksum = crc32(bytes, 0, bytes.length, addLength(bytes.length, checksum))
  }
  return checksum
}

function addLength(length: number, checksum: number): number {
  lengthBytes.writeUInt32LE(length)
  return crc32(lengthBytes, 0, 4, checksum)
}

function serializeMetadata({ key, term, timestamp, headers }: EntryInput<unknown>): Uint8Array {
  if ((key ?? term ?? timestamp ?? headers) === undefined) return NO_METADATA
  const sortedHeaders = Object.entries(headers ?? {}).sort(([a], [b]) => (a < b ? -1 : 1))
  return Buffer.from(JSON.stringify([key, term, timestamp, sortedHeaders]))
}

/**
 * Replaces the payload of `structured()` in the checksum. V8 serializes equal values differently depending on their
 * representation in memory: once a property has held 2.5, it writes 1 as a double instead of an integer.
 */
function canonicalBytes(root: unknown): Uint8Array {
  const tokens: (string | number)[] = []
  const ids = new Map<object, number>()
  const queue = [root]
  for (const value of queue) {
    if (typeof value !== 'object' || value === null) tokens.push(typeof value, Object.is(value, -0) ? '-0' : `${value}`)
    else if (ids.has(value)) tokens.push(ids.get(value)!)
    else {
      ids.set(value, ids.size)
      const members = listMembers(value)
      tokens.push(Object.prototype.toString.call(value), members.length)
      for (const member of members) queue.push(member)
    }
  }
  return Buffer.from(JSON.stringify(tokens))
}

function listMembers(value: object): unknown[] {
  if (ArrayBuffer.isView(value))
    return [Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64')]
  if (types.isAnyArrayBuffer(value)) return [new Uint8Array(value)]
  if (types.isMap(value) || types.isSet(value)) return [...value]
  if (types.isDate(value) || types.isBoxedPrimitive(value)) return [value.valueOf()]
  if (types.isRegExp(value) || types.isNativeError(value)) return [String(value)]
  return [Array.isArray(value) && value.length, ...Object.entries(value).flat()]
}
