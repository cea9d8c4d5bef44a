import { WalError } from '../core/errors.js'
import type { Logger } from '../core/types.js'
import {
  type Announcement,
  addTruncation,
  type ControlRecord,
  encodeControl,
  pruneHistory,
  randomId,
} from './control.js'
import {
  describeCause,
  fencedError,
  isConflict,
  isOutOfSpace,
  isRejection,
  isResponseDenied,
  NoLeaderError,
  outcomeUnknown,
  streamNotFound,
  toWalError,
} from './errors.js'
import { FRAME_HEADER_BYTES, type LogEnd, MESSAGE_OVERHEAD_BYTES, parseFrame } from './frame.js'
import type { LogStream } from './log-stream.js'
import { toParkedRecord } from './parked-record.js'
import type { RetryLimit } from './session.js'
import { parkedConfig, unparkedConfig } from './settings.js'
import { readState, type StoredState } from './stored-state.js'
import { type UpdateStream, withUpdateLock } from './update-lock.js'

/** Messages that have been sent. */
export interface Write {
  readonly subject: string
  readonly messages: readonly Buffer[]
  /** The sequence that the first message must follow. */
  readonly afterSeq: number
  /** False if an earlier attempt to send these messages may still arrive. */
  readonly isOnlyCopy: boolean
  /** Resolves with the error, or with undefined once the server has acknowledged the messages. */
  readonly response: Promise<unknown>
}

/**
 * Writes frames and control records to a stream, and tracks what is stored.
 *
 * Fencing. Every write names the sequence that it must follow, and the server rejects it otherwise. A retry therefore
 * cannot create a duplicate, and a new writer's control record invalidates the old writer's next write. That is not
 * enough with pipelining: if writes expecting n and n + 1 are in flight and the record is stored as n + 1, the second
 * write would succeed. So the record is padded, in one atomic batch, beyond every sequence that a write in flight can
 * expect. Invariant: once a write has been displaced, no later write of that writer is stored.
 *
 * Parking. A full stream rejects control records too, but it must remain possible to open and truncate it. The server
 * still accepts configuration changes, so the record is "parked" in the stream's metadata instead:
 *
 * 1. One update stores the record and replaces the stream's subjects with one that only this writer uses, which fences
 *    all other writers. Updates are unconditional, so the writer then verifies that no write preceded the update.
 * 2. Truncated entries are purged. After a crash, readers and the next writer use the parked record.
 * 3. When there is space, the record is published on the private subject. This supersedes the parked copy.
 * 4. Before the next entry is written, by this writer or a later one, a second update restores the subjects.
 *
 * Both updates hold withUpdateLock(). Otherwise one based on an outdated read could erase another writer's record.
 */
export class StreamStore {
  state: StoredState
  readonly stream: LogStream
  /** The size at which batches and control records are split. */
  readonly messageBytes: number
  /** Whether the last purge failed, so that truncated entries may still take space. */
  isPurgePending = false
  readonly #logger: Logger
  /** The record before the claim. It names this writer if the log is new or the claim is a retry. */
  readonly #previous: ControlRecord
  /** Writes up to this sequence got no definite response and may still arrive. */
  #uncertainSeq = 0

  constructor(stream: LogStream, state: StoredState, messageBytes: number, logger: Logger) {
    this.stream = stream
    this.state = state
    this.messageBytes = messageBytes
    this.#logger = logger
    this.#previous = state.control
  }

  get usedBytes(): number {
    return this.state.end.offset - this.state.control.firstOffset
  }

  send(subject: string, messages: readonly Buffer[], afterSeq: number): Write {
    const response = this.stream.publish(subject, messages, afterSeq).catch(error => {
      if (!isRejection(error) || isResponseDenied(error))
        this.#uncertainSeq = Math.max(this.#uncertainSeq, afterSeq + 1)
      return error
    })
    return { subject, messages, afterSeq, isOnlyCopy: afterSeq >= this.#uncertainSeq, response }
  }

  /** Records that the oldest write in flight is stored. */
  advance({ afterSeq, messages }: Write, end: LogEnd): void {
    this.state = { ...this.state, lastSeq: afterSeq + messages.length, end }
  }

  announce(): void {
    const { control, lastSeq, end } = this.state
    const { writer, revision } = control
    const announcement: Announcement = { writerId: writer.id, revision, lastSeq, nextIndex: end.nextIndex }
    this.stream.session.notify(this.stream.subjects.tip, announcement)
  }

  /**
   * Determines the outcome of the oldest write after an error, and resends it if necessary. Resolves once it is stored.
   *
   * @throws WAL_OUTCOME_UNKNOWN if it may be stored. Every other error means that it is not in the log.
   */
  async recover(write: Write, firstError: unknown, limit?: RetryLimit): Promise<void> {
    const { session } = this.stream
    let error = firstError
    if (!isRejection(error))
      this.#logger.warn(
        { log: session.name, subject: write.subject, error },
        'write not acknowledged, checking the stream',
      )
    const attempt = async (signal: AbortSignal): Promise<WalError | undefined> => {
      const outcome = await this.#findOutcome(write, error).catch(cause => {
        // Clustered servers with a full store elect no leader until there is space, so the rejection has to suffice.
        if (cause instanceof NoLeaderError && write.isOnlyCopy && isOutOfSpace(firstError)) return 'absent' as const
        throw cause
      })
      if (outcome !== 'absent') return outcome === 'stored' ? undefined : outcome
      if (isRejection(error) && !isConflict(error)) {
        // An unanswered copy may still be stored. A log that pauses detects that when it retries.
        const isUnknown = write.afterSeq < this.#uncertainSeq && !isOutOfSpace(error)
        return isUnknown ? this.#outcomeUnknown(error) : toWalError(session.name, 'writing to', error)
      }
      // Another process may have changed the stream's subjects without displacing this writer.
      const isEntries = write.subject === this.stream.subjects.entries
      if (isEntries && this.state.parkedSubject !== undefined) await this.#unpark(signal)
      signal.throwIfAborted()
      error = await this.send(isEntries ? write.subject : this.#controlSubject, write.messages, write.afterSeq).response
      if (error !== undefined) throw new Error(describeCause(error))
      return undefined
    }
    const failure = await session.retry('writing to', attempt, limit).catch((cause: WalError) => {
      limit?.signal?.throwIfAborted()
      const isCertain = write.afterSeq >= this.#uncertainSeq && isRejection(error) && !isConflict(error)
      if (isCertain) return toWalError(session.name, 'writing to', error)
      return cause.code === 'WAL_NOT_FOUND' ? cause : this.#outcomeUnknown(cause.cause ?? cause)
    })
    if (failure !== undefined) throw failure
  }

  async #findOutcome({ messages, afterSeq }: Write, error: unknown): Promise<'stored' | 'absent' | WalError> {
    const { stream } = this
    const { name } = stream.session
    const current = await readState(stream, await stream.info())
    if (current === undefined) return afterSeq === 0 ? 'absent' : streamNotFound(name)
    const displacement = this.#displacement(current)
    if (displacement?.code === 'WAL_NOT_FOUND' && afterSeq > 0) return displacement
    if (current.lastSeq < afterSeq)
      throw new Error(`The stream ends at sequence ${current.lastSeq}, but ${afterSeq} was acknowledged`)
    if (displacement === undefined) this.state = { ...this.state, parkedSubject: current.parkedSubject }
    if (current.lastSeq === afterSeq) return displacement ?? 'absent'
    const isUncertain = afterSeq < this.#uncertainSeq
    const count = Math.min(messages.length, current.lastSeq - afterSeq)
    const stored = await stream.getFromLeader({ seq: afterSeq + count })
    // Only a new writer can have purged the message, but the server also reports a failed read as "no message found".
    if (stored === undefined && displacement === undefined) throw new Error(`Cannot read message ${afterSeq + count}`)
    if (stored === undefined) return isUncertain ? this.#outcomeUnknown(error) : fencedError(name)
    // Without a new writer, a different message may be a delayed copy of one of this writer's earlier attempts.
    if (!messages[count - 1]!.equals(stored.data))
      return isUncertain && displacement === undefined ? this.#outcomeUnknown(error) : fencedError(name)
    if (count === messages.length) return 'stored'
    if (displacement !== undefined) return displacement
    // A server without replicas keeps the start of an atomic batch that exceeds a quota, and may not respond at all.
    this.state = { ...this.state, lastSeq: current.lastSeq, isTorn: true }
    const message = `The server stored only ${count} of ${messages.length} messages of a batch for ${name}. Check its storage limits.`
    return new WalError('WAL_NO_SPACE', message, { cause: isRejection(error) ? error : undefined })
  }

  #outcomeUnknown(cause: unknown): WalError {
    return outcomeUnknown(this.stream.session.name, this.state.end.nextIndex, cause)
  }

  /** Returns an error if another writer or another log has replaced this one. */
  #displacement({ control, lastSeq }: StoredState): WalError | undefined {
    const { name } = this.stream.session
    if (control.logId !== this.state.control.logId) return streamNotFound(name)
    // The previous writer can park a truncation during a claim without changing the last sequence.
    const isClaiming = this.state.control === this.#previous
    if (isClaiming && control.revision > this.state.control.revision) return fencedError(name)
    const isOutdated = lastSeq < this.state.lastSeq && control.writer.id === this.#previous.writer.id
    return isOutdated || control.writer.id === this.state.control.writer.id ? undefined : fencedError(name)
  }

  async checkOwnership(): Promise<WalError | undefined> {
    const { stream } = this
    const current = await stream.session.retry('reading', async () => readState(stream, await stream.info()))
    return current === undefined ? streamNotFound(stream.session.name) : this.#displacement(current)
  }

  /**
   * A restore rewinds sequences, so another writer's history can end at the sequence that this writer expects.
   * A control record would replace that history. Takes one request unless the latest record is another writer's.
   */
  async assertSameHistory(): Promise<void> {
    const { stream } = this
    const query = { last_by_subj: stream.subjects.control }
    const message = await stream.session.retry('reading', () => stream.getFromLeader(query))
    if (message !== undefined && parseFrame(message, 0)?.epochId === this.state.published.writer.id) return
    const displacement = await this.checkOwnership().catch((error: WalError) => {
      // If the last record is lost, the next one repairs the log.
      if (error.code !== 'WAL_CORRUPT') throw error
    })
    if (displacement) throw displacement
  }

  /** If false, prepareForEntries() must succeed before frames can be written. */
  get acceptsEntries(): boolean {
    return !this.state.isTorn && this.state.parkedSubject === undefined
  }

  /** Invalidates a torn batch and unparks the stream. Throws like recover(). */
  async prepareForEntries(): Promise<void> {
    await this.assertSameHistory()
    if (this.state.isTorn) await this.storeControl({})
    await this.purge()
    if (this.state.isTorn || this.state.isParked) await this.publishControl({})
    if (!this.acceptsEntries) await this.stream.session.retry('updating the stream of', signal => this.#unpark(signal))
  }

  get #controlSubject(): string {
    return this.state.parkedSubject ?? this.stream.subjects.control
  }

  /** Builds the next record. A change that sets `end` is a tail truncation. */
  #nextRecord(change: Partial<ControlRecord>): ControlRecord {
    const { control, end, lastSeq, isTorn } = this.state
    const fenceSeq = Math.max(control.fenceSeq, change.fenceSeq ?? 0, this.#uncertainSeq)
    let record: ControlRecord = { ...control, end, ...change, fenceSeq, revision: control.revision + 1 }
    if (isTorn || change.end !== undefined) record = addTruncation(record, lastSeq + 1)
    const isEmpty = record.firstIndex === record.end.nextIndex
    record = pruneHistory(isEmpty ? { ...record, firstSeq: lastSeq + 1, firstOffset: end.offset } : record)
    const bytes = JSON.stringify(record).length + FRAME_HEADER_BYTES + MESSAGE_OVERHEAD_BYTES
    return { ...record, end: { ...record.end, offset: end.offset + bytes } }
  }

  /** Appends a control record to the stream. No other write may be in flight. Throws like recover(). */
  async publishControl(change: Partial<ControlRecord>, limit?: RetryLimit): Promise<void> {
    const { lastSeq, controlRange: previous } = this.state
    const control = this.#nextRecord(change)
    const { messageBytes } = this
    const minMessages = control.fenceSeq - lastSeq
    const messages = encodeControl(control, { messageBytes, minMessages, previousSeq: previous.lastSeq })
    const write = this.send(this.#controlSubject, messages, lastSeq)
    const error = await write.response
    if (error !== undefined) await this.recover(write, error, limit)
    this.advance(write, control.end)
    const controlRange = { firstSeq: lastSeq + 1, lastSeq: this.state.lastSeq }
    this.state = { ...this.state, control, published: control, controlRange, isTorn: false, isParked: false }
  }

  /** Publishes a control record, or parks it if there is no space. */
  async storeControl(change: Partial<ControlRecord>): Promise<void> {
    try {
      await this.publishControl(change)
    } catch (error) {
      if (!isOutOfSpace(error)) throw error
      await this.parkControl(change)
    }
  }

  async parkControl(change: Partial<ControlRecord>, limit?: RetryLimit): Promise<void> {
    const { stream } = this
    const { session } = stream
    const { lastSeq, published } = this.state
    const control = this.#nextRecord(change)
    const record = JSON.stringify(toParkedRecord(control, published, lastSeq))
    // A retried claim repeats its writer id and revision, so those would not make the subject unique.
    const subject = stream.subjects.parked(randomId())
    const isStored = ({ control: { writer, revision } }: StoredState) =>
      writer.id === control.writer.id && revision === control.revision
    const isOvertaken = (current: StoredState) => current.lastSeq > lastSeq || this.#displacement(current) !== undefined
    /** The updates that may have been applied. */
    let updates = 0
    const park = async (update: UpdateStream): Promise<StoredState> => {
      const before = await this.#read()
      if (isStored(before.current)) return before.current
      // The next writer may have built on an earlier attempt whose response was lost.
      if (isOvertaken(before.current))
        throw updates > 0 ? this.#outcomeUnknown(new Error('Another writer has taken over')) : fencedError(session.name)
      updates++
      await update(parkedConfig(before.config, stream.subjects, subject, record)).catch(error => {
        if (isRejection(error) && !isResponseDenied(error)) updates--
        throw error
      })
      const { current } = await this.#read()
      if (isStored(current)) return current
      throw new Error('The stream update is not confirmed yet')
    }
    const attempt = (signal: AbortSignal) => withUpdateLock(stream, signal, park)
    this.state = await session.retry('updating the full stream of', attempt, limit).catch((error: WalError) => {
      const isUnknown = updates > 0 && (error.code === 'WAL_IO' || error.code === 'WAL_NO_SPACE')
      throw isUnknown ? this.#outcomeUnknown(error.cause) : error
    })
  }

  /** Restores the stream's subjects, unless another writer has parked a record that is still current. */
  async #unpark(signal: AbortSignal): Promise<void> {
    await withUpdateLock(this.stream, signal, async update => {
      const { config, current } = await this.#read()
      if (current.parkedSubject !== undefined && !current.isParked)
        await update(unparkedConfig(config, this.stream.subjects))
    })
    this.state = { ...this.state, parkedSubject: undefined }
  }

  async #read() {
    const info = await this.stream.info()
    const current = await readState(this.stream, info)
    if (current === undefined) throw streamNotFound(this.stream.session.name)
    return { config: info.config, current }
  }

  /** Deletes the messages that the stored control record declares dead. The stream always keeps a control record. */
  async purge(limit?: RetryLimit): Promise<void> {
    const { stream } = this
    const attempt = async (signal: AbortSignal) => {
      // A purge is unconditional, and after a restore the sequences in this writer's state can belong to live entries.
      const { control, controlRange } = (await this.#read()).current
      // A new writer completes the purge when it opens.
      if (control.writer.id !== this.state.control.writer.id) return
      signal.throwIfAborted()
      await stream.purge(Math.min(control.firstSeq, controlRange.firstSeq))
      if (control.firstSeq > controlRange.firstSeq) await stream.purge(control.firstSeq, stream.subjects.entries)
    }
    this.isPurgePending = true
    await stream.session.retry('purging', attempt, limit)
    this.isPurgePending = false
  }

  /** A failed purge only wastes space. The next truncation, open or retry of a paused log repeats it. */
  async purgeOrWarn(limit?: RetryLimit): Promise<void> {
    await this.purge(limit).catch(error => this.warnPurgeFailed(error))
  }

  warnPurgeFailed(error: unknown): void {
    this.#logger.warn({ log: this.stream.session.name, error }, 'cannot purge truncated entries')
  }
}
