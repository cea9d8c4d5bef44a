import { encodeData } from '../codec/encodings/encoding.js'
import { logSeed } from '../codec/record/checksum.js'
import type {
  AcceptBatchOptions,
  AcceptOptions,
  AppendableLog,
  BackupOptions,
  LogEpoch,
  LogHistory,
} from '../core/backend.js'
import { unsupported } from '../core/capabilities.js'
import { encodeHeaders, headersBytes } from '../core/entry.js'
import type { WalError } from '../core/errors.js'
import { logClosed } from '../core/errors.js'
import { assertEntryFits, batchBytes } from '../core/limits.js'
import type { BackupReport, Encoding, EntryInput, HeldInfo, IndexRange } from '../core/types.js'
import { assertExpected, unreachableIndex } from '../log/reading/errors.js'
import { CommitStatistics } from '../log/writing/statistics.js'
import type { Clock } from '../util/clock.js'
import { setImmediate } from '../util/timers.js'
import { Backlog } from './backlog.js'
import { type ControlState, livingPart } from './control.js'
import { type Change, ControlQueue } from './control-queue.js'
import { fencedOff, noRoom, streamGone } from './errors.js'
import { Frame } from './frame.js'
import { FrameBuilder, type PendingFrame } from './frame-builder.js'
import { FullStream } from './full-stream.js'
import type { ToldPlace } from './place.js'
import { JetStreamReading, type ReadingConfig } from './reading.js'
import type { JetStreamRetention } from './retention.js'
import { type Outgoing, Sender } from './sender.js'
import { readControl } from './stored-state.js'

export interface JetStreamLogOptions<T, In> {
  encoding: Encoding<In, T>
  highWaterMark: number
  maxEntryBytes: number
  maxBatchBytes: number
  /** 0: a paused log never tries by itself. */
  resumeRetryMs: number
  readCacheBytes: number
  maxInFlight: number
  frameBytes: number
  /** What a message may hold. */
  messageBytes: number
  deadlineMs: number
}

export interface JetStreamLogConfig<T, In> extends ReadingConfig {
  /** The log's own: that of entries, and of what it tries again. */
  clock: Clock
  options: JetStreamLogOptions<T, In>
  /** Tells followers how far the log is. */
  tell: (place: ToldPlace) => void
  /** Ends what stands on the log: consumers store their positions. */
  release: () => Promise<void>
  backup: (directory: string, options?: BackupOptions) => Promise<BackupReport>
}

/** So many messages may be under way when one is sent that more could join: who waits for it shares it with those that come meanwhile. */
const FEW_UNDER_WAY = 2

/** The writing half of a log in a stream: accepts, sends, waits and fails. */
export abstract class JetStreamWriting<T, In> extends JetStreamReading<T> implements AppendableLog<T, In>, LogHistory {
  lastIndex: number
  epochs: readonly LogEpoch[]
  protected readonly config: JetStreamLogConfig<T, In>
  protected readonly statistics = new CommitStatistics()
  protected readonly sender: Sender
  protected readonly composer: FrameBuilder
  protected readonly backlog: Backlog
  protected readonly controls: ControlQueue
  protected readonly fullStream: FullStream
  protected readonly takeBackListeners = new Set<(lastIndex: number) => void>()
  protected retention: JetStreamRetention | undefined
  /** Drafts that are under way, oldest first. */
  protected sent: PendingFrame[] = []
  #pumpScheduled = false
  #fullCause: unknown
  #pauseAttempt = 0
  #closing: Promise<void> | undefined

  constructor(config: JetStreamLogConfig<T, In>) {
    const { api, clock, control, options, sleep, monotonic: networkTime } = config
    super(config, options.encoding as Encoding<never, T>, options)
    this.config = config
    this.epochs = control.epochs
    this.lastIndex = this.committedIndex
    this.backlog = new Backlog(options.highWaterMark, () => this.publisher.publishEvent('drain'))
    const monotonic = () => clock.monotonic()
    this.composer = new FrameBuilder(
      {
        ...{ name: this.name, logSeed: logSeed(control.logId), frameBytes: options.frameBytes },
        ...{ messageBytes: options.messageBytes, now: () => clock.now(), monotonic },
      },
      {
        lastIndex: control.next - 1,
        lastTerm: control.lastTerm,
        maxTimestamp: control.maxBefore,
        epoch: control.epochs.at(-1)!,
      },
    )
    this.controls = new ControlQueue({
      ...{ subject: config.names.controls, control, maxTimestamp: () => this.composer.maxTimestamp },
      onStored: state => this.#controlStored(state),
    })
    this.sender = new Sender({
      ...{
        api,
        name: this.name,
        seq: control.seq,
        maxInFlight: options.maxInFlight,
        deadlineMs: options.deadlineMs,
        sleep,
      },
      monotonic: networkTime,
      next: busy => this.#nextOutgoing(busy),
      onFull: cause => this.#pause(cause),
      onFail: error => this.fail(error),
      onTrouble: error =>
        config.logger.warn(
          { log: this.name, error },
          'a write has no answer that counts; the stream is asked what became of it',
        ),
    })
    this.fullStream = new FullStream({
      ...{ name: this.name, api, clock, sender: this.sender, controls: this.controls },
      resumeRetryMs: options.resumeRetryMs,
      isClosed: () => this.isClosed,
      refusal: () => this.noRoom(),
      onRoom: () => this.#resumed(),
    })
  }

  get tip(): number {
    return this.sender?.storedSeq ?? this.control.seq
  }

  /** Somebody tells where the log is. Of a control that this writer has not sent another one tells, who has taken the log over. */
  heardOf({ log, control }: ToldPlace): void {
    if (log !== this.logId || control > this.controls.newest) void this.lookAgain()
  }

  async lookAgain(): Promise<void> {
    const { api, names } = this.config
    const control = await readControl(api, names).catch(() => undefined)
    if (control === undefined || this.isClosed) return
    if (control.logId !== this.logId) this.fail(streamGone(this.name, undefined))
    else if (control.seq > this.controls.newest) this.fail(fencedOff(this.name, control.seq))
  }

  /** Tells the world that retention waits for a consumer. */
  readonly announceHeld = (held: HeldInfo): void => this.publisher.publishEvent('held', held)

  get writableNeedDrain(): boolean {
    return this.backlog.isAboveMark
  }

  // ---- accepting

  encode(data: In, headers?: AcceptOptions['headers']): Uint8Array {
    return new Uint8Array(this.#encoded(data, headers))
  }

  #encoded(data: In, headers: AcceptOptions['headers']): Uint8Array {
    const encoded = encodeData(this.config.options.encoding, data)
    assertEntryFits(encoded.length + headersBytes(encodeHeaders(headers)), this.config.options.maxEntryBytes)
    return encoded
  }

  accept(data: In, options: AcceptOptions = {}): number {
    const { expectedLastIndex, ...stamps } = options
    this.assertAccepting()
    const entry = { ...stamps, data: this.#encoded(data, options.headers) }
    return this.#admit([entry], expectedLastIndex === undefined ? {} : { expectedLastIndex }).lastIndex
  }

  acceptBatch(entries: readonly EntryInput<In>[], options: AcceptBatchOptions = {}): IndexRange {
    this.assertAccepting()
    const encoded = Array.from(entries, entry => ({ ...entry, data: this.encode(entry.data, entry.headers) }))
    return this.#admit(encoded, options)
  }

  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options: AcceptBatchOptions = {}): IndexRange {
    return this.#admit(entries, options)
  }

  append(data: In, options?: AcceptOptions): Promise<number> {
    try {
      const index = this.accept(data, options)
      return this.backlog.commits.waitFor(index, index)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  appendSync(): never {
    throw unsupported(this, 'appendSync')
  }

  appendBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): Promise<IndexRange> {
    try {
      const range = this.acceptBatch(entries, options)
      return range.count === 0 ? Promise.resolve(range) : this.backlog.commits.waitFor(range.lastIndex, range)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  #admit(entries: readonly EntryInput<Uint8Array>[], options: AcceptBatchOptions): IndexRange {
    this.assertAccepting()
    const { expectedLastIndex, transactionId } = options
    if (expectedLastIndex !== undefined) assertExpected(expectedLastIndex, this.lastIndex)
    const bytes = batchBytes(entries, this.config.options.maxBatchBytes)
    const firstIndex = this.lastIndex + 1
    if (entries.length > 0) this.lastIndex = this.composer.add(entries, this.lastIndex, transactionId)
    this.backlog.add(bytes)
    if (entries.length > 0) this.#schedulePump()
    return { firstIndex, lastIndex: this.lastIndex, count: entries.length }
  }

  protected assertAccepting(): void {
    if (this.failure) throw this.failure
    if (this.status === 'paused') throw this.noRoom()
    if (this.status !== 'open') throw logClosed(this.name)
  }

  protected noRoom(): WalError {
    return noRoom(this.name, this.lastIndex - this.committedIndex, this.#fullCause)
  }

  // ---- sending

  #schedulePump(): void {
    if (this.#pumpScheduled) return
    this.#pumpScheduled = true
    setImmediate(() => {
      this.#pumpScheduled = false
      this.sender.pump()
    })
  }

  #nextOutgoing(busy: number): Outgoing | undefined {
    const control = this.controls.take(this.composer.waiting[0]?.order ?? Number.POSITIVE_INFINITY)
    if (control !== undefined) return control
    const isPressing = !this.controls.isEmpty || this.isClosed || this.writableNeedDrain
    const draft = this.composer.take(busy < FEW_UNDER_WAY || isPressing)
    return draft && this.#outgoing(draft)
  }

  #outgoing(draft: PendingFrame): Outgoing {
    let messages: Buffer[] = []
    const end = { next: draft.lastIndex + 1, lastTerm: draft.lastTerm }
    this.sent.push(draft)
    return {
      ...{ subject: this.config.names.entries, isControl: false, makesRoom: false },
      count: draft.messages,
      firstIndex: draft.firstIndex,
      build: () => {
        this.controls.sentEntries(end)
        if (messages.length === 0) messages = draft.seal()
        return messages
      },
      onStored: (last: number) => {
        this.controls.storedEntries(end)
        this.#stored(draft, messages, last)
      },
    }
  }

  #stored(draft: PendingFrame, messages: readonly Buffer[], last: number): void {
    this.sent.shift()
    for (const [at, bytes] of messages.entries()) this.#keep(new Frame(last - messages.length + 1 + at, bytes))
    const lastIndex = Math.min(draft.lastIndex, draft.keptTo)
    if (lastIndex < draft.firstIndex) return
    const bytes = draft.bytesAbove(0) - draft.bytesAbove(lastIndex)
    this.committedIndex = lastIndex
    this.backlog.remove(bytes)
    const durationMs = this.config.clock.monotonic() - draft.startedAt
    this.statistics.committed(lastIndex - draft.firstIndex + 1, bytes, durationMs)
    this.settleWaiters()
    this.wakeCursors()
    this.publisher.publishEvent('commit', { firstIndex: draft.firstIndex, lastIndex, bytes, durationMs })
    this.#tell(last)
    this.#resumed()
    this.retention?.committed(bytes)
  }

  #tell(seq: number): void {
    this.config.tell({ log: this.logId, seq, next: this.committedIndex + 1, control: this.control.seq })
  }

  #keep(frame: Frame): void {
    const part = livingPart(this.control, frame)
    if (part !== undefined) this.frames.cache.keep(frame, part)
  }

  // ---- full, failed, closed

  /** The stream is full, and what was under way is set aside. */
  #pause(cause: unknown): void {
    this.#fullCause = cause
    this.controls.setBack()
    this.#pauseAttempt = this.status === 'paused' ? this.#pauseAttempt + 1 : 0
    if (this.status === 'open') this.status = 'paused'
    this.publisher.publishEvent('pause', { error: this.noRoom(), attempt: this.#pauseAttempt })
    if (this.isClosed) this.#giveUpHeld()
    else this.fullStream.refused(this.#pauseAttempt)
  }

  #resumed(): void {
    if (this.status !== 'paused') return
    this.fullStream.stop()
    this.status = 'open'
    this.publisher.publishEvent('resume')
    this.settleWaiters()
  }

  async resume(): Promise<void> {
    if (this.isClosed) throw logClosed(this.name)
    if (this.failure) throw this.failure
    if (this.status !== 'paused') return
    if (!(await this.fullStream.tryHeld())) throw this.failure ?? this.noRoom()
  }

  /** Nothing more is accepted; what is not committed is not promised. */
  fail(error: WalError): void {
    if (this.failure !== undefined) return
    const wasOpen = !this.isClosed
    this.failure = error
    if (wasOpen) this.status = 'failed'
    this.sender.stop()
    this.#drop()
    this.backlog.rejectAll(error)
    this.controls.fail(error)
    if (wasOpen) this.tellEnd(error)
    this.fullStream.stop()
    this.retention?.stop()
    this.publisher.publishEvent('fail', { error })
  }

  /** What was accepted and not committed is not part of the log. */
  #drop(): void {
    this.composer.clear()
    this.sent = []
    this.lastIndex = this.committedIndex
    this.backlog.clear()
    this.controls.setBack()
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    const { status } = this
    this.fullStream.stop()
    this.retention?.stop()
    this.backlog.commits.rejectAbove(this.lastIndex, () => logClosed(this.name))
    this.status = status === 'failed' ? 'failed' : 'closing'
    this.backlog.drains.rejectAbove(0, () => logClosed(this.name))
    if (status !== 'failed') this.tellEnd(undefined)
    // What is being tried may find room.
    if (status === 'paused') await this.fullStream.settled()
    if (this.sender.isFull) this.#giveUpHeld()
    try {
      if (this.failure === undefined) await this.sender.idle()
      await this.config.release().finally(() => (this.sender.isStopped ? undefined : this.#leave()))
    } finally {
      this.status = 'closed'
      this.sender.stop()
      this.wakeCursors()
      this.publisher.publishEvent('close')
    }
  }

  /** What a paused log holds is not kept: those who wait are told. */
  #giveUpHeld(): void {
    const error = this.noRoom()
    this.backlog.rejectAll(error)
    this.controls.fail(error)
    this.sender.forgetWaiting()
    this.#drop()
  }

  /** Says that there is no writer any more. One that cannot is taken for one that was killed, which costs nothing but a question. */
  async #leave(): Promise<void> {
    const operation = this.operate(state => ({ ...state, closed: true }))
    await operation.catch(() => undefined)
  }

  /** Changes what the log is, behind everything accepted so far. Resolves once it is stored, with the sequence of the message. */
  protected operate(change: Change, makesRoom = false): Promise<number> {
    const stored = this.controls.add(this.composer.cut(), change, makesRoom)
    this.sender.pump()
    return stored
  }

  #controlStored(state: ControlState): void {
    this.control = state
    this.#tell(state.seq)
  }

  // ---- waiting

  committed(index: number): Promise<void> {
    if (index <= this.committedIndex) return Promise.resolve()
    if (this.failure) return Promise.reject(this.failure)
    const isOver = this.status === 'closed' || (index > this.lastIndex && this.isClosed)
    if (isOver || !Number.isSafeInteger(index)) return Promise.reject(unreachableIndex(index, this))
    return this.backlog.commits.wait(index)
  }

  durable(index: number): Promise<void> {
    return index > this.lastIndex ? Promise.reject(unreachableIndex(index, this)) : this.committed(index)
  }

  async sync(): Promise<void> {
    if (this.failure) throw this.failure
    if (this.status === 'closed') throw logClosed(this.name)
    await this.committed(this.lastIndex)
  }

  settled(): Promise<void> {
    return this.committed(this.lastIndex)
  }

  drained(): Promise<void> {
    if (this.failure) return Promise.reject(this.failure)
    if (this.isClosed) return Promise.reject(logClosed(this.name))
    return this.#isDrained() ? Promise.resolve() : this.backlog.drains.wait(1)
  }

  #isDrained(): boolean {
    return this.status !== 'paused' && this.backlog.isLow
  }

  protected settleWaiters(): void {
    this.backlog.settle(this.committedIndex, this.status !== 'paused')
  }

  onTakeBack(listener: (lastIndex: number) => void): () => void {
    this.takeBackListeners.add(listener)
    return () => this.takeBackListeners.delete(listener)
  }
}
