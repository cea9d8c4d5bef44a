import { EventEmitter } from 'node:events'
import type { CursorOptions, LogEpoch, Position } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type {
  Chunk,
  ConsumerChunk,
  ConsumerEvents,
  ConsumerOptions,
  ConsumerReadOptions,
  ConsumerWaitOptions,
  Entry,
  From,
  RunOptions,
  WalConsumer,
} from '../core/types.js'
import { checkArgument, checkOptions, rules } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { emitIsolated } from '../util/emit.js'
import { whileAwaited } from '../util/keep-alive.js'
import { nextTick } from '../util/timers.js'
import type { AttemptEvents, Handler, HandlerContext } from './attempts.js'
import type { StoreTerms } from './checkpoint.js'
import { ChunkInHand } from './chunk-in-hand.js'
import { ChunkIterator } from './chunk-iterator.js'
import { formatPosition, parsePosition, positionAt } from './position.js'
import { ConsumerReader, type ConsumerReaderConfig } from './reader.js'
import { Run } from './run.js'
import { checkRunOptions, chunkRules } from './run-options.js'
import { type ConsumerState, fixStart, type Start } from './state.js'
import { untilProcessed } from './until-processed.js'

/** How long closing waits for a handler that is at work; one that hangs must not hang the program. */
const HANDLER_GRACE_MS = 1000
const DEFAULT_INTERVAL_MS = 100

const waitRules = { timeoutMs: rules.timeout, signal: rules.signal, ref: rules.boolean }

const positionRules = {
  position: {
    must: 'be a position that a consumer has given',
    isType: (value: unknown) => typeof value === 'string',
    holds: (value: unknown) => parsePosition(value as string) !== undefined,
    required: true as const,
  },
}

/** What was handed out last. */
interface HandedOut {
  /** Last index of the chunk. */
  index: number
  /** Where the consumer stands once that chunk is processed: behind it and behind what the filter dropped after it. */
  position: Position
  /** The history it was read from: entries of it belong to these epochs whatever happens to the log later. */
  epochs: readonly LogEpoch[]
  generation: number
}

/** A named reader of a log. Several of one name share what they have in common, which is `ConsumerState`. */
export class Consumer<T> extends EventEmitter<ConsumerEvents> implements WalConsumer<T> {
  readonly name: string
  readonly #state: ConsumerState<T>
  readonly #clock: Clock
  readonly #options: ConsumerOptions<T>
  readonly #start: Start
  readonly #readers = new Set<ConsumerReader<T>>()
  readonly #runs = new Set<Run<T>>()
  readonly #closeListeners = new Set<() => void>()
  #handedOut: HandedOut | undefined
  #closing: Promise<void> | undefined

  constructor(state: ConsumerState<T>, clock: Clock, options: ConsumerOptions<T>) {
    super()
    this.name = state.name
    this.#state = state
    this.#clock = clock
    this.#options = options
    this.#start = fixStart(state.log, options.from ?? 'start')
    state.join(this, this.#start)
  }

  get checkpointIndex(): number {
    return this.#state.checkpoint.noted?.index ?? 0
  }

  get lagEntries(): number {
    return this.#state.lagEntries(this.#start)
  }

  get isClosed(): boolean {
    return this.#closing !== undefined
  }

  get position(): string | undefined {
    const handedOut = this.#handedOutNow
    return handedOut && formatPosition(handedOut.position)
  }

  // ---- reading

  chunks(options?: ConsumerReadOptions): AsyncIterableIterator<ConsumerChunk<T>, void, undefined> {
    const { next, end } = this.#reading('chunks()', options)
    return new ChunkIterator(async () => {
      const chunk = await next()
      return chunk && this.#positioned(chunk)
    }, end)
  }

  entries(options?: ConsumerReadOptions): AsyncIterableIterator<Entry<T>, void, undefined> {
    const hand = new ChunkInHand<T>()
    const { reader, next, end } = this.#reading('entries()', options, hand.takenBack)
    const nextEntry = async () => {
      // What was read before a `seek`, or before the reading was ended, is given up.
      let entry = reader.isStale || reader.isClosed ? hand.drop() : hand.take()
      if (entry === undefined) {
        const chunk = await next()
        if (chunk === undefined) return undefined
        hand.fill(chunk)
        entry = hand.take()
      }
      this.#handOut(hand.passed)
      return entry
    }
    return new ChunkIterator(nextEntry, end)
  }

  [Symbol.asyncIterator](): AsyncIterableIterator<Entry<T>, void, undefined> {
    return this.entries()
  }

  #reading(call: string, options: ConsumerReadOptions | undefined, onTakenBack?: CursorOptions<T>['onTakenBack']) {
    checkOptions(call, options, chunkRules)
    const { signal, ref = true, ...limits } = options ?? {}
    const cursor = { ...limits, ...(onTakenBack && { onTakenBack }) }
    const reader = this.#createReader(cursor, { ref, onRead: chunk => this.#read(chunk) })
    const abort = (reason: unknown) => {
      reader.close(reason)
      reader.release()
    }
    const unsubscribe = signal && !signal.aborted ? onAbort(signal, abort) : undefined
    const next = () => {
      if (signal?.aborted) reader.close(signal.reason)
      return this.#closing === undefined ? reader.next() : Promise.reject(this.#closedError())
    }
    const end = () => {
      unsubscribe?.()
      this.#end(reader)
    }
    return { reader, next, end }
  }

  async run(
    handler: (entries: ConsumerChunk<T>, context: HandlerContext) => unknown,
    options: RunOptions<T> = {},
  ): Promise<void> {
    checkArgument('run()', 'handler', handler, rules.function)
    checkRunOptions(options, this.#state.log)
    if (this.#closing !== undefined) throw this.#closedError()
    options.signal?.throwIfAborted()
    const run = this.#createRun(handler as Handler<T>, options)
    this.#runs.add(run)
    try {
      await run.ended
    } catch (error) {
      this.#emitLater('stop', { error })
      if (!run.reader.isRefused) this.#state.runFailed(error, this.#clock.now())
      // What went wrong first is what the caller has to hear of; a position that is not stored comes again.
      await this.#state.checkpoint.flush().catch(() => undefined)
      throw error
    } finally {
      if (!run.reader.isRefused) this.#state.runEnded()
      this.#runs.delete(run)
      this.#end(run.reader)
    }
    await this.#state.checkpoint.flush()
  }

  #createRun(handler: Handler<T>, options: RunOptions<T>): Run<T> {
    const { chunkMaxEntries, chunkMaxBytes, ref = true } = options
    const limits = {
      ...(chunkMaxEntries === undefined ? {} : { chunkMaxEntries }),
      ...(chunkMaxBytes === undefined ? {} : { chunkMaxBytes }),
    }
    const onRead = (chunk: Chunk<T>) => {
      if (!run.isConcurrent) this.#read(chunk)
      else if (chunk.length === 0) run.passedOver(chunk)
    }
    const reader = this.#createReader(limits, { ref, onRead, onInterrupt: () => run.interrupt() })
    const run: Run<T> = new Run<T>({
      reader,
      handler,
      options,
      log: this.#state.log,
      clock: this.#clock,
      random: Math.random,
      offer: chunk => this.#handOut(chunk.lastIndex),
      done: () => this.#processedAll(),
      passed: lastIndex => this.#passed(lastIndex, reader.generation),
      notedIndex: () => this.#state.checkpoint.noted?.index ?? 0,
      positioned: chunk => this.#positioned(chunk),
      events: this.#attemptEvents(),
    })
    return run
  }

  #attemptEvents(): AttemptEvents<T> {
    const state = this.#state
    return {
      retrying: ({ entry: { index }, error, attempt, delayMs, firstFailedAt }) => {
        state.retrying({ index, error, since: firstFailedAt })
        state.report('warn', { err: error, index, attempt, delayMs }, `entry ${index} has failed and is tried again`)
        this.#emitLater('retry', { index, error, attempt, delayMs })
      },
      settled: ({ index }) => state.settled(index),
      skipped: ({ index }, error) => {
        state.report('warn', { err: error, index }, `entry ${index} was dropped`)
        this.#emitLater('skip', { index, error })
      },
      deadLettered: ({ index }, error) => {
        state.report('warn', { err: error, index }, `entry ${index} was put away as a dead letter`)
        this.#emitLater('deadLetter', { index, error })
      },
    }
  }

  seek(from: From | { position: string }): void {
    if (this.#closing !== undefined) throw this.#closedError()
    this.#state.seek(this.#target(from), this.#terms(false))
  }

  #target(from: From | { position: string }): Start {
    if (typeof from === 'object' && from !== null && 'position' in from) {
      checkOptions('seek()', from, positionRules)
      return { kind: 'position', position: parsePosition(from.position)! }
    }
    checkArgument('seek()', 'from', from, rules.from)
    return fixStart(this.#state.log, from)
  }

  #createReader(
    limits: Pick<CursorOptions<T>, 'chunkMaxEntries' | 'chunkMaxBytes' | 'onTakenBack'>,
    told: Pick<ConsumerReaderConfig<T>, 'ref' | 'onRead' | 'onInterrupt'>,
  ): ConsumerReader<T> {
    const { filter, filterMetadata, skipGaps } = this.#options
    const reader = new ConsumerReader<T>({
      state: this.#state,
      start: this.#start,
      cursor: {
        ...limits,
        ...(filter === undefined ? {} : { filter }),
        ...(filterMetadata === undefined ? {} : { filterMetadata }),
        ...(skipGaps === undefined ? {} : { skipGaps }),
        onCaughtUp: index => this.#emitLater('caughtUp', index),
        onFellBehind: index => this.#emitLater('fellBehind', index),
      },
      terms: this.#terms(false),
      ...told,
    })
    this.#readers.add(reader)
    return reader
  }

  #end(reader: ConsumerReader<T>): void {
    reader.release()
    this.#readers.delete(reader)
  }

  // ---- the position

  checkpoint(index?: number): Promise<void> {
    try {
      if (this.#closing !== undefined) throw this.#closedError()
      const { checkpoint } = this.#state
      const position = index === undefined ? this.#handedOutNow?.position : this.#positionOf(this.#checkedIndex(index))
      if (position !== undefined) checkpoint.advance(position, this.#terms(true))
      return checkpoint.whenStored(this.#terms(true))
    } catch (error) {
      return Promise.reject(error)
    }
  }

  #checkedIndex(index: number): number {
    checkArgument('checkpoint()', 'index', index, rules.number)
    const { firstIndex, committedIndex } = this.#state.log
    if (Number.isSafeInteger(index) && index >= 0 && index <= committedIndex) return index
    const message = `checkpoint(${index}) is outside of the log, which has the entries ${firstIndex} to ${committedIndex}.`
    throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, firstIndex, lastIndex: committedIndex })
  }

  get #handedOutNow(): HandedOut | undefined {
    return this.#handedOut?.generation === this.#state.generation ? this.#handedOut : undefined
  }

  /** A range was read. Where the filter left nothing of it, the position moves over it with what was processed before. */
  #read(chunk: Chunk<T>): void {
    const { generation, history, checkpoint } = this.#state
    const { epochs } = history
    const position = positionAt(chunk.lastIndex, epochs)
    const before = this.#handedOutNow
    if (chunk.length > 0) this.#handedOut = { index: chunk.lastIndex, position, epochs, generation }
    else if (before === undefined || (checkpoint.noted?.index ?? 0) >= before.index)
      checkpoint.advance(position, this.#terms(false))
    else before.position = position
  }

  /** The handler is given a chunk just read, or a part of it once more. */
  #handOut(index: number): void {
    const handedOut = this.#handedOutNow
    if (handedOut === undefined) return
    const { epochs, generation } = handedOut
    this.#handedOut = { index, position: positionAt(index, epochs), epochs, generation }
  }

  /** What was handed out last is processed. */
  #processedAll(): void {
    const { checkpoint } = this.#state
    const handedOut = this.#handedOutNow
    if (handedOut !== undefined) checkpoint.advance(handedOut.position, this.#terms(false))
    if (checkpoint.failure !== undefined) throw checkpoint.failure
  }

  /** With several entries at a time: all up to here are processed, unless somebody sought elsewhere meanwhile. */
  #passed(index: number, generation: number): void {
    const { history, checkpoint } = this.#state
    if (generation !== this.#state.generation) return
    const position = positionAt(index, history.epochs)
    this.#handedOut = { index, position, epochs: history.epochs, generation }
    checkpoint.advance(position, this.#terms(false))
    if (checkpoint.failure !== undefined) throw checkpoint.failure
  }

  #positioned(chunk: Chunk<T>): ConsumerChunk<T> {
    const epochs = this.#handedOutNow?.epochs ?? this.#state.history.epochs
    return Object.assign(chunk, { position: formatPosition(positionAt(chunk.lastIndex, epochs)) })
  }

  /** An index that was not handed out counts as the user says. */
  #positionOf(index: number): Position {
    const handedOut = this.#handedOutNow
    if (handedOut === undefined || index > handedOut.index) return positionAt(index, this.#state.history.epochs)
    return index === handedOut.index ? handedOut.position : positionAt(index, handedOut.epochs)
  }

  /** Who listens for stored positions waits for them too. */
  #terms(isAwaited: boolean): StoreTerms {
    const keepAlive = isAwaited || this.listenerCount('checkpoint') > 0
    return { withinMs: this.#options.checkpointIntervalMs ?? DEFAULT_INTERVAL_MS, keepAlive }
  }

  // ---- waiting

  waitForCaughtUp(options?: ConsumerWaitOptions): Promise<void> {
    return this.#waitForProcessed('waitForCaughtUp()', this.#state.log.committedIndex, options)
  }

  waitForProcessed(index: number, options?: ConsumerWaitOptions): Promise<void> {
    return this.#waitForProcessed('waitForProcessed()', index, options)
  }

  #waitForProcessed(call: string, index: number, options: ConsumerWaitOptions = {}): Promise<void> {
    try {
      checkOptions(call, options, waitRules)
      checkArgument(call, 'index', index, rules.index)
      if (this.#closing !== undefined) throw this.#closedError()
    } catch (error) {
      return Promise.reject(error)
    }
    const { ref = true, ...wait } = options
    const waiting = untilProcessed({
      state: this.#state,
      start: this.#start,
      clock: this.#clock,
      index,
      ...wait,
      onClose: listener => {
        this.#closeListeners.add(listener)
        return () => this.#closeListeners.delete(listener)
      },
    })
    return whileAwaited(waiting, ref)
  }

  // ---- the end

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #close(): Promise<void> {
    for (const listener of [...this.#closeListeners]) listener()
    await this.stopReading()
    await this.#state.leave(this)
  }

  /** Ends what is being read and waits, for a time, for the handlers at work. */
  async stopReading(): Promise<void> {
    const runs = [...this.#runs]
    for (const run of runs) run.stop()
    for (const reader of [...this.#readers]) if (!runs.some(run => run.reads(reader))) this.#end(reader)
    const working = runs.filter(run => run.isWaitedFor).map(run => run.ended.catch(() => undefined)) // `run()` rejects with it.
    if (working.length === 0) return
    let cancel: (() => void) | undefined
    const graceIsOver = new Promise<void>(resolve => {
      cancel = this.#clock.setTimer(resolve, HANDLER_GRACE_MS, { keepAlive: true })
    })
    await Promise.race([Promise.all(working), graceIsOver])
    cancel?.()
  }

  #closedError(): WalError {
    return new WalError('WAL_CLOSED', `Consumer '${this.name}' is closed. wal.consumer('${this.name}') opens it again.`)
  }

  #emitLater<K extends keyof ConsumerEvents>(name: K, ...payload: ConsumerEvents[K]): void {
    if (this.listenerCount(name) > 0) nextTick(() => emitIsolated(this, name, payload))
  }
}
