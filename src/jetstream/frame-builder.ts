import { type EntryFields, FLAG_ENDS_BATCH, FLAG_HAS_HEADERS, FLAG_IN_TRANSACTION } from '../codec/record/format.js'
import { storedPayload } from '../codec/record/stored-payload.js'
import type { LogEpoch } from '../core/backend.js'
import { checkTerm, checkTimestamp, encodeHeaders } from '../core/entry.js'
import { WalError } from '../core/errors.js'
import type { EntryInput } from '../core/types.js'
import { FRAME_FLAG_GOES_ON, FRAME_HEAD_BYTES, FrameWriter, frameEntryBytes, KIND_ENTRIES } from './frame.js'
import { TermTrail } from './term-trail.js'

/** More messages than this are no transaction of the engine. */
const MOST_MESSAGES = 1000
const LARGEST_INDEX = Number.MAX_SAFE_INTEGER - 1

export interface FrameBuilderConfig {
  name: string
  logSeed: number
  /** A frame is complete when the next entry would make it longer than this. */
  frameBytes: number
  /** What a message may hold. */
  messageBytes: number
  now: () => number
  monotonic: () => number
}

/** Entries that become one message, or, where a batch needs them, several that are stored together. */
export class PendingFrame {
  /** Rises from draft to draft. */
  readonly order: number
  readonly firstIndex: number
  readonly epoch: LogEpoch
  readonly startedAt: number
  readonly #logSeed: number
  /** Data of each entry, in bytes. */
  readonly sizes: number[] = []
  /** Nothing joins it any more. */
  isComplete = false
  /** Above this index its entries were taken back while they waited. */
  keptTo = Number.POSITIVE_INFINITY
  readonly #writers: { writer: FrameWriter; firstIndex: number; count: number; maxBefore: number; lastTerm: number }[] =
    []

  constructor(
    { order, firstIndex, epoch, startedAt }: Pick<PendingFrame, 'order' | 'firstIndex' | 'epoch' | 'startedAt'>,
    logSeed: number,
  ) {
    this.#logSeed = logSeed
    this.order = order
    this.firstIndex = firstIndex
    this.epoch = epoch
    this.startedAt = startedAt
  }

  get lastIndex(): number {
    return this.firstIndex + this.sizes.length - 1
  }

  get lastTerm(): number {
    return this.#writers.at(-1)!.lastTerm
  }

  get messages(): number {
    return this.#writers.length
  }

  /** Bytes of the message that is being filled. */
  get length(): number {
    return this.#writers.at(-1)?.writer.length ?? 0
  }

  begin(capacity: number, maxBefore: number): void {
    const firstIndex = this.firstIndex + this.sizes.length
    this.#writers.push({
      writer: new FrameWriter(capacity, this.#logSeed),
      firstIndex,
      count: 0,
      maxBefore,
      lastTerm: 0,
    })
  }

  add(fields: EntryFields, payload: Uint8Array, bytes: number): void {
    const part = this.#writers.at(-1)!
    part.writer.add(fields, payload)
    part.count++
    part.lastTerm = fields.term
    this.sizes.push(bytes)
  }

  /** The messages. */
  seal(): Buffer[] {
    const { id: epochId, counter: epochCounter } = this.epoch
    return this.#writers.map(({ writer, ...place }, at) => {
      const flags = at < this.#writers.length - 1 ? FRAME_FLAG_GOES_ON : 0
      return writer.seal({ kind: KIND_ENTRIES, flags, epochId, epochCounter, ...place })
    })
  }

  /** Data of the entries above an index, in bytes. */
  bytesAbove(index: number): number {
    let bytes = 0
    for (let slot = Math.max(0, index + 1 - this.firstIndex); slot < this.sizes.length; slot++)
      bytes += this.sizes[slot]!
    return bytes
  }
}

interface Prepared {
  payload: Uint8Array
  bytes: number
  flags: number
  term: number
  timestamp: number
}

/** Lays entries out in frames, in the order in which they were accepted. */
export class FrameBuilder {
  readonly #terms = new TermTrail()
  readonly #config: FrameBuilderConfig
  readonly #fields: EntryFields = { index: 0, term: 0, timestamp: 0, flags: 0, transactionId: undefined }
  #orders = 0
  /** Complete or not, oldest first: what waits to be sent. */
  #drafts: PendingFrame[] = []
  lastTerm: number
  /** The greatest timestamp so far. */
  maxTimestamp: number
  epoch: LogEpoch

  constructor(
    config: FrameBuilderConfig,
    from: { lastIndex: number; lastTerm: number; maxTimestamp: number; epoch: LogEpoch },
  ) {
    this.#config = config
    this.lastTerm = from.lastTerm
    this.maxTimestamp = from.maxTimestamp
    this.epoch = from.epoch
    this.#terms.note(from.lastIndex, from.lastTerm)
  }

  /** The term of an entry, if it is known without reading; that of a log's last one always is. */
  termOf(index: number): number | undefined {
    return this.#terms.termOf(index)
  }

  /** The log ends at `lastIndex` now, and its last entry has this term. */
  restart(lastIndex: number, term: number, epoch: LogEpoch): void {
    this.lastTerm = term
    this.epoch = epoch
    this.#terms.cutAfter(lastIndex)
    this.#terms.note(lastIndex, term)
  }

  /** Takes them all, or throws: WAL_INVALID_ENTRY, WAL_BATCH_TOO_LARGE. Returns the index of the last. */
  add(entries: readonly EntryInput<Uint8Array>[], lastIndex: number, transactionId: string | undefined): number {
    if (lastIndex + entries.length > LARGEST_INDEX)
      throw new WalError('WAL_INDEX_OUT_OF_RANGE', `The log has reached the largest index, ${LARGEST_INDEX}.`)
    const prepared = this.#prepare(entries)
    const inTransaction = transactionId !== undefined
    const bytes = prepared.reduce((sum, { payload }) => sum + frameEntryBytes(payload, inTransaction), 0)
    if (FRAME_HEAD_BYTES + bytes > this.#config.messageBytes) this.#assertFits(prepared, inTransaction)
    this.#fields.transactionId = transactionId
    this.#put(prepared, lastIndex, bytes)
    return lastIndex + entries.length
  }

  /** The next draft to be sent: a complete one, or, with `partial`, one that more could join. */
  take(partial: boolean): PendingFrame | undefined {
    const [first] = this.#drafts
    if (first === undefined || !(first.isComplete || partial)) return undefined
    first.isComplete = true
    return this.#drafts.shift()
  }

  /** What waits. */
  get waiting(): readonly PendingFrame[] {
    return this.#drafts
  }

  /** What comes later goes into a frame of its own, of this order or a later one. */
  cut(): number {
    const last = this.#drafts.at(-1)
    if (last !== undefined) last.isComplete = true
    return this.#orders
  }

  clear(): void {
    this.#drafts = []
  }

  /** Everything that may be refused, before anything is written. */
  #prepare(entries: readonly EntryInput<Uint8Array>[]): Prepared[] {
    let term = this.lastTerm
    const now = this.#config.now()
    return entries.map((entry, at) => {
      if (entry.term !== undefined) term = checkTerm(entry.term)
      const timestamp = entry.timestamp === undefined ? now : checkTimestamp(entry.timestamp)
      const text = encodeHeaders(entry.headers)
      const payload = storedPayload(text, entry.data)
      const ends = at === entries.length - 1 ? FLAG_ENDS_BATCH : 0
      return {
        payload,
        bytes: payload.length,
        flags: ends | (text === undefined ? 0 : FLAG_HAS_HEADERS),
        term,
        timestamp,
      }
    })
  }

  #assertFits(prepared: readonly Prepared[], inTransaction: boolean): void {
    const { messageBytes, name } = this.#config
    const room = messageBytes - FRAME_HEAD_BYTES
    let messages = 1
    let used = 0
    for (const { payload } of prepared) {
      const bytes = frameEntryBytes(payload, inTransaction)
      if (used + bytes > room) {
        messages++
        used = 0
      }
      used += bytes
    }
    if (messages <= MOST_MESSAGES) return
    const message = `A batch needs ${messages} messages of ${messageBytes} bytes (max_payload of the server), and ${name} can store at most ${MOST_MESSAGES} together. Split the batch, or raise max_payload.`
    throw new WalError('WAL_BATCH_TOO_LARGE', message)
  }

  #put(prepared: readonly Prepared[], lastIndex: number, bytes: number): void {
    const draft = this.#draftFor(lastIndex + 1, bytes)
    const { messageBytes } = this.#config
    const inTransaction = this.#fields.transactionId !== undefined
    let index = lastIndex
    for (const { payload, bytes: size, flags, term, timestamp } of prepared) {
      const needs = frameEntryBytes(payload, inTransaction)
      if (draft.length + needs > messageBytes) draft.begin(messageBytes, this.maxTimestamp)
      Object.assign(this.#fields, {
        index: ++index,
        term,
        timestamp,
        flags: inTransaction ? flags | FLAG_IN_TRANSACTION : flags,
      })
      draft.add(this.#fields, payload, size)
      if (timestamp > this.maxTimestamp) this.maxTimestamp = timestamp
      if (term !== this.lastTerm) this.#terms.note(index, term)
      this.lastTerm = term
    }
    if (draft.messages > 1) draft.isComplete = true
  }

  /** One with room for so many bytes, or a new one. */
  #draftFor(firstIndex: number, bytes: number): PendingFrame {
    const { frameBytes, messageBytes, monotonic, logSeed } = this.#config
    const last = this.#drafts.at(-1)
    if (last !== undefined && !last.isComplete) {
      if (last.length + bytes <= frameBytes) return last
      last.isComplete = true
    }
    const place = { order: this.#orders++, firstIndex, epoch: this.epoch, startedAt: monotonic() }
    const draft = new PendingFrame(place, logSeed)
    draft.begin(Math.min(messageBytes, Math.max(4096, FRAME_HEAD_BYTES + bytes)), this.maxTimestamp)
    this.#drafts.push(draft)
    return draft
  }
}
