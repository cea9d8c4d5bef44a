import { createDecoder, type Decoder } from '../codec/encodings/encoding.js'
import { TextRun } from '../codec/encodings/text-run.js'
import type { Position } from '../core/backend.js'
import { copyEntry } from '../core/entry.js'
import { WalError } from '../core/errors.js'
import type { Chunk, ConsumerChunk, Entry, HandlerContext } from '../core/types.js'
import { show, wrongType } from '../core/validate.js'
import { onAbort } from '../util/abort.js'
import type { WriteSchedule } from './checkpoint.js'
import { ErrorPolicy, type ErrorPolicyConfig } from './error-policy.js'
import { KeyedExecutor, type Outcome, type Task } from './keyed-executor.js'
import { entryIdAt, formatPosition, positionAt } from './position.js'
import type { ConsumerReader, ReadContext } from './reader.js'

export type Handler<T> = (entries: ConsumerChunk<T>, context: HandlerContext) => unknown

export interface RunConfig<T> extends Omit<ErrorPolicyConfig<T>, 'decode'> {
  /** Reads undecoded entries. */
  reader: ConsumerReader<T>
  handler: Handler<T>
  filter: ((entry: Entry<T>) => boolean) | undefined
  schedule: WriteSchedule
  /** Called with the position that `consumer.position` and `consumer.checkpoint()` refer to from now on. */
  onDeliver: (position: Position, context: ReadContext) => void
}

/** The entries of an index range that passed the filters, in stored and decoded form. */
interface Batch<T> {
  stored: Entry<Buffer>[]
  entries: Entry<T>[]
  firstIndex: number
  lastIndex: number
}

type Failure = { readonly error: unknown }
type CallResult = 'done' | 'abandoned' | Failure

/**
 * One call of `consumer.run()`: reads chunks, calls the handler, applies the error policy and advances the checkpoint.
 *
 * The run keeps the stored bytes of each entry and decodes them for every attempt. Changes that a handler makes to an
 * entry therefore never reach a retry or a dead letter, and a decoding error is a failure of that one entry.
 */
export class Run<T> {
  readonly reader: ConsumerReader<T>
  /** The index of the entry that stopped the run, if an entry did. */
  failedIndex: number | undefined
  /** True during the synchronous part of a handler call. Waiting for the run from there would deadlock. */
  isInHandler = false
  readonly #config: RunConfig<T>
  readonly #policy: ErrorPolicy<T>
  readonly #decoder: Decoder<T> | undefined
  /** Aborts `context.signal`. */
  readonly #abort = new AbortController()
  /** Functions that cancel the pending backoffs. */
  readonly #backoffs = new Set<() => void>()
  /** Replaced after each seek(). */
  #executor: KeyedExecutor | undefined
  #executorGeneration = -1
  #failure: Failure | undefined

  constructor(config: RunConfig<T>) {
    this.#config = config
    this.reader = config.reader
    this.#decoder = createDecoder(config.state.log.encoding)
    this.#policy = new ErrorPolicy({ ...config, decode: stored => this.#decode(stored) })
  }

  get isConcurrent(): boolean {
    const { concurrency, key } = this.#config.options
    return concurrency !== undefined || key !== undefined
  }

  /** Settles after the last handler call has settled. */
  async execute(): Promise<void> {
    const { signal } = this.#config.options
    const unsubscribe = signal && onAbort(signal, reason => this.abort(reason))
    try {
      for (let read = await this.reader.next(); read !== undefined; read = await this.reader.next())
        await this.#processChunk(read.chunk as Chunk<unknown> as Chunk<Buffer>, read.context)
    } catch (error) {
      this.#fail(error)
    }
    this.#stopReading()
    await this.#executor?.idle()
    unsubscribe?.()
    if (this.#failure !== undefined) throw this.#failure.error
  }

  /** Aborts the handler's signal. Calls in flight no longer advance the checkpoint. */
  abort(reason?: unknown): void {
    this.#abort.abort(reason)
    this.#executor?.stop()
    this.#stopReading()
  }

  /** Lets the calls in flight finish and advance the checkpoint. */
  drain(): void {
    this.#executor?.drain()
    this.#stopReading()
  }

  onSeek(): void {
    this.#executor?.stop()
    for (const cancel of this.#backoffs) cancel()
  }

  /** Implements `checkpoint(index)` for a concurrent run, in which earlier entries may be unfinished. */
  acknowledge(index: number): void {
    this.#executor?.acknowledge(index)
  }

  #stopReading(): void {
    this.reader.close()
    for (const cancel of this.#backoffs) cancel()
  }

  /** Records the first error and returns `error`. */
  #fail(error: unknown, index = error instanceof WalError ? error.index : undefined): unknown {
    if (this.#failure === undefined) this.failedIndex = index
    this.#failure ??= { error }
    this.#stopReading()
    return error
  }

  #isAbandoned({ generation }: ReadContext): boolean {
    return this.#abort.signal.aborted || generation !== this.#config.state.generation
  }

  #advance(position: Position, context: ReadContext): void {
    const { state, schedule, onDeliver } = this.#config
    if (context.generation !== state.generation) return
    onDeliver(position, context)
    state.checkpoint.advance(position, schedule)
    if (state.checkpoint.writeError !== undefined) throw state.checkpoint.writeError
  }

  // ---- decoding and filtering

  /** Returns an entry that shares no mutable state with `stored`. `text` is the payload as a string, if known. */
  #decode(stored: Entry<Buffer>, text?: string): Entry<T> {
    const decoder = this.#decoder
    const entry: Entry<unknown> = copyEntry(stored)
    // A binary decoder may return a view of its input, which other readers share.
    const bytes = decoder?.fromText === undefined ? Buffer.from(stored.data) : stored.data
    if (text !== undefined) entry.data = decoder!.fromText!(text, stored.index, entry)
    else entry.data = decoder === undefined ? bytes : decoder(bytes, stored.index, entry)
    return entry as Entry<T>
  }

  /**
   * An entry that cannot be decoded or filtered splits the chunk, so that the entries before it are delivered first.
   */
  async #processChunk(chunk: Chunk<Buffer>, context: ReadContext): Promise<void> {
    const { filter } = this.#config
    const texts = this.#decoder?.fromText && new TextRun(chunk)
    let pending: Omit<Batch<T>, 'lastIndex'> = { stored: [], entries: [], firstIndex: chunk.firstIndex }
    const deliverUpTo = (lastIndex: number) => {
      const batch = { ...pending, lastIndex }
      pending = { stored: [], entries: [], firstIndex: lastIndex + 1 }
      if (this.reader.isClosed || this.#isAbandoned(context)) return false
      return this.isConcurrent ? this.#submit(batch, context) : this.#deliver(batch, context)
    }
    for (let i = 0; i < chunk.length; i++) {
      const stored = chunk[i]!
      let entry: Entry<T> | undefined
      try {
        entry = this.#decode(stored, texts?.at(i))
      } catch (error) {
        if (!(await deliverUpTo(stored.index - 1))) return
        if (this.isConcurrent && this.#config.options.key === undefined && filter === undefined) {
          // Ordering does not need the payload, so other keys can proceed while the task retries the decoding.
          if (!(await this.#submit({ stored: [stored], entries: [], lastIndex: stored.index }, context))) return
          continue
        }
        const decodeAgain = () => {
          entry = this.#decode(stored)
          return 'done' as const
        }
        if (!(await retryUntilDone(this.#withPolicy(stored, context, decodeAgain, { error })))) return
      }
      try {
        if (entry === undefined || (filter !== undefined && !filter(entry))) continue
      } catch (error) {
        if (await deliverUpTo(stored.index - 1)) throw this.#fail(error, stored.index)
        return
      }
      pending.stored.push(stored)
      pending.entries.push(entry)
    }
    await deliverUpTo(chunk.lastIndex)
  }

  // ---- delivery

  /** Sequential delivery. Returns false if the batch was abandoned. */
  async #deliver(batch: Batch<T>, context: ReadContext): Promise<boolean> {
    const result = batch.entries.length === 0 ? 'done' : await this.#callHandler(batch, context)
    if (result === 'abandoned') return false
    if (result !== 'done' && !(await this.#deliverIndividually(batch, context, result))) return false
    this.#advance(positionAt(batch.lastIndex, context.epochs), context)
    return true
  }

  /**
   * Redelivers a failed batch one entry at a time, so that the policy applies only to the entries that fail. If the
   * handler checkpointed the entire batch, no redelivery would reproduce the error, so it counts for the last entry.
   */
  async #deliverIndividually(batch: Batch<T>, context: ReadContext, failure: Failure): Promise<boolean> {
    const { state } = this.#config
    const last = batch.stored.at(-1)!
    const checkpointIndex = state.checkpoint.current?.index ?? 0
    const firstResult = batch.stored.length === 1 || last.index <= checkpointIndex ? failure : undefined
    if (firstResult === undefined) {
      const { firstIndex, lastIndex } = batch
      state.warn({ err: failure.error, firstIndex, lastIndex }, 'chunk failed, redelivering entries individually')
    }
    for (const [i, stored] of batch.stored.entries()) {
      if (stored.index <= checkpointIndex && stored !== last) continue
      const lastIndex = (batch.stored[i + 1]?.index ?? batch.lastIndex + 1) - 1
      const call = () =>
        this.#callHandler({ entries: [this.#decode(stored)], firstIndex: stored.index, lastIndex }, context)
      if (!(await retryUntilDone(this.#withPolicy(stored, context, call, firstResult)))) return false
      this.#advance(positionAt(lastIndex, context.epochs), context)
    }
    return true
  }

  /** Concurrent delivery. Resolves once every entry is queued, or to false if the batch was abandoned. */
  async #submit(batch: Omit<Batch<T>, 'firstIndex'>, context: ReadContext): Promise<boolean> {
    const executor = await this.#getExecutor(context)
    for (const [i, stored] of batch.stored.entries()) {
      if (!(await executor.waitForCapacity()) || this.reader.isClosed || this.#isAbandoned(context)) return false
      executor.skipTo(positionAt(stored.index - 1, context.epochs))
      executor.add(this.#createTask(stored, batch.entries[i], context))
    }
    executor.skipTo(positionAt(batch.lastIndex, context.epochs))
    return true
  }

  async #getExecutor(context: ReadContext): Promise<KeyedExecutor> {
    if (this.#executorGeneration === context.generation) return this.#executor!
    // Calls from before a seek() must settle first, or two entries of one key could run at once.
    await this.#executor?.idle()
    this.#executorGeneration = context.generation
    this.#executor = new KeyedExecutor({
      concurrency: this.#config.options.concurrency ?? 1,
      onProgress: position => this.#advance(position, context),
      onError: error => this.#fail(error),
    })
    return this.#executor
  }

  /** `entry` is undefined if decoding failed. */
  #createTask(stored: Entry<Buffer>, entry: Entry<T> | undefined, context: ReadContext): Task {
    const { index } = stored
    let calls = 0
    const call = () => {
      const entries = [calls++ === 0 && entry !== undefined ? entry : this.#decode(stored)]
      return this.#callHandler({ entries, firstIndex: index, lastIndex: index }, context)
    }
    return {
      position: positionAt(index, context.epochs),
      key: entry === undefined ? stored.key : this.#orderingKey(entry),
      bytes: stored.data.length,
      attempt: this.#withPolicy(stored, context, call),
    }
  }

  #orderingKey(entry: Entry<T>): Task['key'] {
    try {
      const { options } = this.#config
      const key: unknown = options.key ? options.key(entry) : entry.key
      if (key === undefined || typeof key === 'string' || typeof key === 'number') return key
      // An object or a promise would be a different key each time, which silently disables ordering.
      throw wrongType(`Option 'key' of run() must return a string, got ${show(key)} for entry ${entry.index}`)
    } catch (error) {
      throw this.#fail(error, entry.index)
    }
  }

  async #callHandler(batch: Omit<Batch<T>, 'stored'>, context: ReadContext): Promise<CallResult> {
    const { handler, state, onDeliver } = this.#config
    const { firstIndex, lastIndex } = batch
    // In a concurrent run, earlier entries may be unfinished, so only the checkpoint is safe to resume from.
    const resumeAt = this.isConcurrent ? state.checkpoint.current! : positionAt(lastIndex, context.epochs)
    onDeliver(resumeAt, context)
    const position = formatPosition(resumeAt)
    const chunk = Object.assign(batch.entries, { firstIndex, lastIndex, position })
    const { signal, dispose } = this.#createCallSignal(firstIndex)
    let result: CallResult = 'done'
    try {
      let returned: unknown
      this.isInHandler = true
      try {
        returned = handler(chunk, { signal, position, entryId: entry => entryIdAt(entry.index, context.epochs) })
      } finally {
        this.isInHandler = false
      }
      // A synchronous handler has finished. Awaiting it would let a later abort discard its work.
      if (typeof (returned as PromiseLike<unknown> | undefined)?.then === 'function') await returned
    } catch (error) {
      // A closing log rejects the handler's calls, which says nothing about the entries.
      if (state.log.status === 'closing' || state.log.status === 'closed') this.abort()
      result = { error }
    }
    dispose?.()
    // After an abort, a normal return does not prove that the handler processed anything.
    if (this.#isAbandoned(context)) return 'abandoned'
    return signal.aborted ? { error: signal.reason } : result
  }

  /** Combines the run's signal with `handlerTimeoutMs`. */
  #createCallSignal(index: number): { signal: AbortSignal; dispose?: () => void } {
    const { state, options } = this.#config
    const { handlerTimeoutMs = Infinity } = options
    if (handlerTimeoutMs === Infinity) return { signal: this.#abort.signal }
    const controller = new AbortController()
    const unsubscribe = onAbort(this.#abort.signal, reason => controller.abort(reason))
    const expire = () => {
      const message = `The handler of consumer '${state.name}' exceeded handlerTimeoutMs (${handlerTimeoutMs} ms) at index ${index}.`
      controller.abort(new WalError('WAL_TIMEOUT', message, { index }))
    }
    const cancelTimer = state.clock.setTimer(expire, handlerTimeoutMs, { keepAlive: true })
    const dispose = () => {
      cancelTimer()
      unsubscribe()
    }
    return { signal: controller.signal, dispose }
  }

  // ---- failures

  /**
   * Returns a function that makes one attempt at `call` and applies the error policy if it fails. `firstResult` stands
   * in for the first attempt if that has been made already.
   */
  #withPolicy(
    stored: Entry<Buffer>,
    context: ReadContext,
    call: () => CallResult | Promise<CallResult>,
    firstResult?: CallResult,
  ): () => Promise<Outcome> {
    const { clock, retrying } = this.#config.state
    const { index } = stored
    let attempt = 0
    let firstFailedAt: number | undefined
    return async () => {
      if (this.#isAbandoned(context)) return 'abandoned'
      let result = attempt++ === 0 ? firstResult : undefined
      try {
        result ??= await call()
      } catch (error) {
        result = { error }
      }
      retrying.delete(index)
      if (typeof result === 'string') return result
      const { error } = result
      firstFailedAt ??= clock.now()
      const failed = { stored, entryId: entryIdAt(index, context.epochs), error, attempt, firstFailedAt }
      const delayMs = await this.#policy.apply(failed).catch(fatal => Promise.reject(this.#fail(fatal, index)))
      if (delayMs === undefined) return 'done'
      if (this.reader.isClosed || this.#isAbandoned(context)) return 'abandoned'
      retrying.set(index, { error, since: firstFailedAt })
      return { backoff: this.#backoff(delayMs) }
    }
  }

  #backoff(delayMs: number): Promise<boolean> {
    return new Promise(resolve => {
      const finish = (isDue = false) => {
        cancelTimer()
        this.#backoffs.delete(finish)
        resolve(isDue)
      }
      const cancelTimer = this.#config.state.clock.setTimer(() => finish(true), delayMs, { keepAlive: true })
      this.#backoffs.add(finish)
    })
  }
}

/** Returns false if the entry was abandoned. */
async function retryUntilDone(attempt: () => Promise<Outcome>): Promise<boolean> {
  for (;;) {
    const outcome = await attempt()
    if (typeof outcome === 'string') return outcome === 'done'
    if (!(await outcome.backoff)) return false
  }
}
