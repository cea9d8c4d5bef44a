import type { Writable } from 'node:stream'
import type { Log } from '../core/backend.js'
import { checkEntryInput, copyEntryOptions } from '../core/entry.js'
import { isError, WalError } from '../core/errors.js'
import { keyRule } from '../core/keys.js'
import { sizes } from '../core/tuning.js'
import type { EntryInput, StreamInputOptions, StreamReport } from '../core/types.js'
import { checkOptions, oneOf, optionsOf, rules, show, wrongType } from '../core/validate.js'
import { keepAliveUntil } from '../util/keep-alive.js'
import { nextTurn } from '../util/timers.js'
import { IndexRuns } from './index-runs.js'
import { destroyedError, settle, waitForSettled } from './lifecycle.js'
import { StreamProducer } from './producer.js'

export type Callback = (error?: Error | null) => void

const inputRules = {
  input: oneOf('data', 'entry', 'batch'),
  producer: optionsOf({ id: { ...keyRule, required: true }, sequence: rules.function }),
  signal: rules.signal,
  highWaterMark: rules.count,
}

/**
 * The write side of writable() and transform(). Appends chunks in order, and defers the write callback while the log is
 * above its high-water mark or paused on a full disk. Uncommitted data therefore exceeds the mark by one chunk at most.
 */
export class StreamAppender<In> {
  /** Called with the index range of each appended chunk. */
  onAppend: ((firstIndex: number, lastIndex: number) => void) | undefined
  readonly #call: string
  readonly #log: Log<unknown, In>
  readonly #input: StreamInputOptions['input']
  readonly #producer: StreamProducer<In> | undefined
  readonly #commits: CommitTracker
  /** Number of chunks handled so far. */
  #chunks = 0
  #chunksThisTurn = 0
  #lastIndex = 0
  /** Set while a write callback is deferred. */
  #cancelWait: ((error: Error | undefined) => void) | undefined

  /** `call` names the stream in messages. */
  constructor(call: string, log: Log<unknown, In>, options: StreamInputOptions) {
    checkOptions(call, options, inputRules)
    this.#call = call
    this.#log = log
    this.#input = options.input ?? 'data'
    this.#producer = options.producer && new StreamProducer(log, options.producer)
    this.#commits = new CommitTracker(log)
  }

  get isWaiting(): boolean {
    return this.#cancelWait !== undefined
  }

  get report(): StreamReport {
    return { ...this.#commits.totals, skippedChunks: this.#producer?.skippedChunks ?? 0 }
  }

  async settled(): Promise<StreamReport> {
    await keepAliveUntil(this.#commits.settled)
    return this.report
  }

  /** Implements `_write`. Equivalent to writev() with one chunk, but allocates nothing unless it has to wait. */
  write(chunk: unknown, callback: Callback): void {
    let isAppended: boolean
    try {
      isAppended = this.#producer?.isLoaded !== false && this.#tryAppend(chunk)
    } catch (error) {
      this.#reject(error, callback)
      return
    }
    if (isAppended) this.#acknowledge(callback)
    else this.writev([{ chunk }], callback)
  }

  /** Implements `_writev`. */
  writev(chunks: readonly { chunk: unknown }[], callback: Callback, first = 0): void {
    if (this.#producer?.isLoaded === false) {
      this.#after(this.#producer.load(), callback, () => this.writev(chunks, callback))
      return
    }
    let next = first
    try {
      while (next < chunks.length && this.#tryAppend(chunks[next]!.chunk)) next++
    } catch (error) {
      this.#reject(error, callback)
      return
    }
    if (next === chunks.length) this.#acknowledge(callback)
    else this.#after(this.#log.drained(), callback, () => this.writev(chunks, callback, next))
  }

  /** Implements `_final`. */
  async finish(): Promise<void> {
    await waitForSettled(this.#log, this.#lastIndex)
    await this.#producer?.finish()
    this.#producer?.release()
  }

  /**
   * Implements `_destroy`. A failure is reported after the accepted entries have committed, so that the report is final
   * by then. An abort does not wait, and neither does a log that is paused, which may last indefinitely.
   */
  destroy(error: Error | null, callback: Callback): void {
    this.#producer?.release()
    this.#cancelWait?.(error ?? undefined)
    const { events, status } = this.#log
    if (!error || error.name === 'AbortError' || status === 'paused' || !this.#commits.hasPending) {
      callback(error)
      return
    }
    const committedOrPaused = new Promise<void>(resolve => {
      const done = () => {
        events.off('pause', done)
        resolve()
      }
      events.on('pause', done)
      void this.#commits.settled.then(done)
    })
    settle(committedOrPaused, () => callback(error))
  }

  /** Returns false if the log cannot accept the chunk yet. */
  #tryAppend(chunk: unknown): boolean {
    if (this.#log.writableNeedDrain || this.#log.status === 'paused') return false
    if (this.#input === 'data' && this.#producer === undefined) {
      const index = this.#log.accept(chunk as In)
      this.#appended(index, index)
    } else this.#appendAsBatch(chunk)
    this.#chunks++
    this.#chunksThisTurn++
    return true
  }

  #appendAsBatch(chunk: unknown): void {
    const entries = this.#toEntries(chunk)
    // An empty batch has no entry that could store a sequence, so producers do not count it.
    if (entries.length === 0) return
    const range = this.#producer ? this.#producer.append(chunk, entries) : this.#log.acceptBatch(entries)
    if (range !== undefined) this.#appended(range.firstIndex, range.lastIndex)
  }

  #toEntries(chunk: unknown): EntryInput<In>[] {
    if (this.#input === 'data') return [{ data: chunk as In }]
    if (this.#input === 'entry') {
      const entry = chunk as EntryInput<In>
      checkEntryInput(this.#call, entry)
      return [{ data: entry.data, expectedVersion: entry.expectedVersion, ...copyEntryOptions(entry) }]
    }
    if (Array.isArray(chunk)) return Array.from(chunk, data => ({ data }))
    throw wrongType(`${this.#call} with input: 'batch' expects an array, got ${show(chunk)}`)
  }

  /** A version conflict is reported only once the competing entry is committed. */
  #reject(thrown: unknown, callback: Callback): void {
    const error = withChunkNumber(thrown, this.#chunks + 1)
    if ((error as WalError).code !== 'WAL_WRONG_EXPECTED_VERSION') callback(error)
    else this.#after(this.#log.confirmRejection(error), callback, () => callback(error))
  }

  #appended(firstIndex: number, lastIndex: number): void {
    this.#lastIndex = lastIndex
    this.#commits.add(firstIndex, lastIndex)
    this.onAppend?.(firstIndex, lastIndex)
  }

  /** The chunks are accepted, so the callback succeeds. If the log fails during the wait, that destroys the stream. */
  #acknowledge(callback: Callback): void {
    if (this.#log.writableNeedDrain) this.#acknowledgeAfter(this.#log.drained(), callback)
    else if (this.#chunksThisTurn < sizes.chunksPerTurn) callback()
    else this.#acknowledgeAfter(nextTurn(), callback)
  }

  /** A separate method, because a closure in #acknowledge() would make V8 allocate a context for every chunk. */
  #acknowledgeAfter(event: Promise<void>, callback: Callback): void {
    this.#wait(event, () => callback())
  }

  /** Continues a write after `event`, or fails it if `event` rejects or the stream is destroyed. */
  #after(event: Promise<void>, callback: Callback, resume: () => void): void {
    this.#wait(event, (error, isDestroyed) => (error || isDestroyed ? callback(error ?? destroyedError()) : resume()))
  }

  #wait(event: Promise<void>, then: (error: Error | undefined, isDestroyed: boolean) => void): void {
    this.#chunksThisTurn = 0
    let hasEnded = false
    const end = (error: Error | undefined, isDestroyed: boolean) => {
      if (hasEnded) return
      hasEnded = true
      this.#cancelWait = undefined
      then(error, isDestroyed)
    }
    this.#cancelWait = error => end(error, true)
    // A paused source no longer keeps the process alive, but the caller is still awaiting the pipeline.
    settle(keepAliveUntil(event), error => end(error, false))
  }
}

/** Counts a stream's entries as they commit, including after the stream is destroyed. */
class CommitTracker {
  /** Resolves when no entry is pending. Never rejects. */
  settled: Promise<void> = Promise.resolve()
  readonly #log: Log<unknown, never>
  readonly #pending = new IndexRuns()
  #isWatching = false
  #count = 0
  #firstIndex: number | undefined
  #lastIndex: number | undefined

  constructor(log: Log<unknown, never>) {
    this.#log = log
  }

  get hasPending(): boolean {
    this.#update()
    return !this.#pending.isEmpty
  }

  get totals(): Omit<StreamReport, 'skippedChunks'> {
    this.#update()
    return { committedEntries: this.#count, firstIndex: this.#firstIndex, lastIndex: this.#lastIndex }
  }

  add(firstIndex: number, lastIndex: number): void {
    this.#pending.add(firstIndex, lastIndex)
    if (!this.#isWatching) this.settled = this.#watch()
  }

  async #watch(): Promise<void> {
    this.#isWatching = true
    // Truncated indexes will be reused, possibly by another writer.
    const unsubscribe = this.#log.onTailTruncation(lastIndex => this.#pending.dropAfter(lastIndex))
    while (this.hasPending) {
      try {
        await this.#log.committed(this.#pending.first)
      } catch (error) {
        if ((error as WalError).code !== 'WAL_TRUNCATED') break // The log failed or closed.
      }
    }
    unsubscribe()
    this.#isWatching = false
  }

  #update(): void {
    for (const { first, last } of this.#pending.takeUpTo(this.#log.committedIndex)) {
      this.#count += last - first + 1
      this.#firstIndex ??= first
      this.#lastIndex = last
    }
  }
}

/**
 * Adds the chunk's number to its error. Errors about the log itself are shared with other callers and stay unchanged.
 */
function withChunkNumber(thrown: unknown, chunk: number): Error {
  if (thrown instanceof WalError && (thrown.code === 'WAL_FAILED' || thrown.code === 'WAL_CLOSED')) return thrown
  const error = isError(thrown) ? thrown : new Error(show(thrown), { cause: thrown })
  const message = `Chunk ${chunk}: ${error.message}`
  // Reflect.set() does not throw if an error from user code is read-only.
  Reflect.set(
    error,
    'stack',
    error.stack?.replace(error.message, () => message),
  )
  Reflect.set(error, 'message', message)
  Reflect.set(error, 'chunk', chunk)
  return error
}

/**
 * Returns the result for `write()`. A stream considers only its own buffer, so it would request more data while the log
 * applies backpressure.
 */
export function applyBackpressure(stream: Writable, hasRoom: boolean, isWaiting: boolean): boolean {
  if (!isWaiting) return hasRoom
  ;(stream as unknown as { _writableState: { needDrain: boolean } })._writableState.needDrain = true
  return false
}
