import type { LogCursor, LogReader } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import type { Chunk, Cursor, Entry } from '../core/types.js'
import { onAbort } from '../util/abort.js'
import { refProcess, unrefProcess } from '../util/keep-alive.js'
import { closedError } from './lifecycle.js'
import type { ReadRequest } from './read-options.js'

/**
 * Creates the iterator returned by replay() and tail(). The start position is resolved immediately, but errors, such as
 * an index out of range or a closed log, are reported by the first `next()`.
 */
export function iterate<T>(log: LogReader<T>, request: ReadRequest<T>): Cursor<T> {
  return new EntryCursor(log, request)
}

/** Closes the cursor of an iterator that is abandoned without `return()`, as in `await wal.replay(42).next()`. */
const abandoned = /* @__PURE__ */ new FinalizationRegistry<() => void>(close => close())

const done = { value: undefined, done: true } as const
const EMPTY_CHUNK: Chunk<never> = Object.freeze(Object.assign([], { firstIndex: 0, lastIndex: 0 }))

/**
 * Hand-written because an async generator is about a third slower. Within a chunk, each entry costs only a result
 * object and a resolved promise.
 */
class EntryCursor<T> implements Cursor<T> {
  /** Undefined if the cursor could not be opened; see `#failure`. */
  readonly #cursor: LogCursor<T> | undefined
  /** Thrown once, by the next read. */
  #failure: { readonly error: unknown } | undefined
  /** Closes the cursor and unsubscribes from the log and the signal. */
  #release: () => void = () => undefined
  #ended = false
  /** Set by the first read. The two modes cannot be mixed. */
  #mode: 'entries' | 'chunks' | undefined

  #isIterated = false
  #chunk: Chunk<T> = EMPTY_CHUNK
  /** Offset in `#chunk` of the next entry to yield. */
  #position = 0
  /** Offset in `#chunk` at which to stop. Lowered on close, abort and truncation. */
  #limit = 0
  /** First index of the read in flight, or of the read that ended the iteration. */
  #readingFrom: number | undefined

  /** The read in flight contains truncated entries. Its result is discarded and the cursor rereads the range. */
  #dropNext = false

  /** Entries that the `limit` option allows after those of the current chunk. */
  #remaining: number
  readonly #ref: boolean
  readonly #isReverse: boolean

  /** Number of unsettled `next()` calls. Concurrent calls are served in order. */
  #waiting = 0
  #lastCall: Promise<void> = Promise.resolve()

  constructor(log: LogReader<T>, request: ReadRequest<T>) {
    this.#ref = request.ref
    this.#remaining = request.limit ?? Infinity
    this.#isReverse = request.cursor.reverse === true
    try {
      request.signal?.throwIfAborted()
      const { opened, close } = EntryCursor.#open(new WeakRef(this), log, request)
      this.#cursor = opened
      this.#release = close
      abandoned.register(this, close)
    } catch (error) {
      this.#failure = { error }
    }
  }

  /** The log and the signal get only a weak reference, so that an abandoned iterator can be garbage collected. */
  static #open<T>(iterator: WeakRef<EntryCursor<T>>, log: LogReader<T>, { cursor, signal }: ReadRequest<T>) {
    const ifAlive = <R>(action: (target: EntryCursor<T>) => R): R | undefined => {
      const target = iterator.deref()
      return target && action(target)
    }
    const opened = log.cursor({
      ...cursor,
      mayShare: () => ifAlive(target => target.#mode === 'chunks') ?? false,
      onTruncated: (kept, next) => ifAlive(target => target.#onTruncate(kept, next)) ?? 0,
    })
    const subscriptions = [signal && onAbort(signal, reason => ifAlive(target => target.#abort(reason)))]
    if (!cursor.live) subscriptions.push(log.onEnd(error => ifAlive(target => target.#onLogEnd(error, log.name))))
    const close = () => {
      for (const unsubscribe of subscriptions) unsubscribe?.()
      opened.close()
    }
    return { opened, close }
  }

  get nextIndex(): number {
    if (this.#position === this.#chunk.length) {
      // At the limit, the underlying cursor may be past the last entry that was yielded.
      if (this.#remaining > 0 || this.#position === 0) return this.#readingFrom ?? this.#cursor?.nextIndex ?? 0
    }
    const last = this.#chunk[this.#position - 1]
    if (this.#isReverse) return last === undefined ? this.#chunk.lastIndex : last.index - 1
    return last === undefined ? this.#chunk.firstIndex : last.index + 1
  }

  get caughtUp(): boolean {
    return this.#cursor?.caughtUp ?? false
  }

  next(): Promise<IteratorResult<Entry<T>, void>> {
    if (this.#position < this.#limit && this.#waiting === 0) {
      return Promise.resolve({ value: this.#chunk[this.#position++] as Entry<T>, done: false })
    }
    if (this.#mode === 'chunks') return Promise.reject(this.#modeError())
    this.#mode = 'entries'
    return this.#enqueue(this.#nextEntry)
  }

  chunks(): AsyncIterableIterator<Chunk<T>, void, undefined> {
    if (this.#mode !== undefined) throw this.#modeError()
    this.#mode = 'chunks'
    return new CursorChunks(
      () => this.#enqueue(this.#nextChunk),
      () => this.#close(),
    )
  }

  async toArray(): Promise<Entry<T>[]> {
    const entries: Entry<T>[] = []
    for (let step = await this.next(); !step.done; step = await this.next()) {
      entries.push(step.value)
      while (this.#position < this.#limit) entries.push(this.#chunk[this.#position++]!)
    }
    return entries
  }

  /** Bypasses the queue, because it must be able to end a `next()` that is waiting for new entries. */
  return(): Promise<IteratorResult<Entry<T>, void>> {
    this.#close()
    return Promise.resolve(done)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#close()
  }

  /** Throws on a second loop, which would silently receive only some of the entries. */
  [Symbol.asyncIterator](): this {
    if (this.#isIterated) throw iteratedTwice('cursor')
    this.#isIterated = true
    return this
  }

  readonly #nextEntry = (): Promise<IteratorResult<Entry<T>, void>> =>
    this.#position < this.#limit ? Promise.resolve(this.#takeEntry()) : this.#load(this.#takeEntry)

  readonly #nextChunk = (): Promise<IteratorResult<Chunk<T>, void>> => this.#load(this.#takeChunk)

  readonly #takeEntry = (): IteratorResult<Entry<T>, void> => ({
    value: this.#chunk[this.#position++] as Entry<T>,
    done: false,
  })

  readonly #takeChunk = (): IteratorResult<Chunk<T>, void> => {
    this.#position = this.#limit
    return { value: this.#chunk, done: false }
  }

  /**
   * Reads the next non-empty chunk and returns `toResult()`. Loops instead of recursing, because a filter can empty
   * millions of consecutive chunks.
   */
  async #load<R>(toResult: () => IteratorResult<R, void>): Promise<IteratorResult<R, void>> {
    for (;;) {
      if (this.#failure !== undefined && !this.#ended) throw this.#fail(this.#failure.error)
      if (this.#remaining === 0) this.#close()
      if (this.#ended || this.#cursor === undefined) return done
      this.#readingFrom = this.#cursor.nextIndex
      // V8 keeps the target of a WeakRef until a full GC, so a finished iterator must not hold its last entries.
      if (this.#position === this.#chunk.length) this.#dropChunk()
      let chunk: Chunk<T> | undefined
      if (this.#ref) refProcess()
      try {
        chunk = await this.#cursor.next()
      } catch (error) {
        throw this.#fail(error)
      } finally {
        if (this.#ref) unrefProcess()
      }
      const isStale = this.#dropNext
      this.#dropNext = false
      if (chunk === undefined) this.#close()
      else if (!isStale && chunk.length > 0 && this.#setChunk(chunk)) return toResult()
    }
  }

  #dropChunk(): void {
    this.#chunk = EMPTY_CHUNK
    this.#position = this.#limit = 0
  }

  #fail(error: unknown): unknown {
    this.#close()
    return error
  }

  /** Returns false if the iterator was closed or aborted during the read. */
  #setChunk(chunk: Chunk<T>): boolean {
    if (this.#ended || this.#failure) return false
    this.#chunk = chunk.length < this.#remaining ? chunk : firstEntries(chunk, this.#remaining, this.#isReverse)
    this.#position = 0
    this.#limit = this.#chunk.length
    this.#remaining -= this.#limit
    this.#readingFrom = undefined
    return true
  }

  #enqueue<R>(step: () => Promise<R>): Promise<R> {
    const result = this.#waiting++ === 0 ? step() : this.#lastCall.then(step)
    this.#lastCall = result.then(this.#settled, this.#settled)
    return result
  }

  readonly #settled = () => {
    this.#waiting--
  }

  #abort(reason: unknown): void {
    this.#failure = { error: reason }
    this.#limit = this.#position
    this.#cursor?.close(reason)
  }

  /** A replay that ends normally must have yielded every entry, so closing the log mid-chunk is an error. */
  #onLogEnd(error: WalError | undefined, name: string): void {
    if (error === undefined && this.#position < this.#limit) this.#abort(closedError(name))
  }

  /** Drops buffered entries after index `kept`. Returns the last index that has been or will be yielded. */
  #onTruncate(kept: number, next: number): number {
    if (this.#isReverse) return this.#dropRest()
    const delivered = this.nextIndex - 1
    if (this.#readingFrom !== undefined) {
      this.#dropNext ||= next > this.#readingFrom
      return delivered
    }
    let limit = this.#position
    while (limit < this.#limit && (this.#chunk[limit]?.index ?? 0) <= kept) limit++
    this.#remaining += this.#limit - limit
    this.#limit = limit
    return Math.max(delivered, Math.min(this.#chunk.lastIndex, kept))
  }

  /** Drops the buffered entries, so that the next read reports the truncation. */
  #dropRest(): number {
    this.#remaining += this.#limit - this.#position
    this.#limit = this.#position
    return 0
  }

  #close(): void {
    this.#ended = true
    this.#limit = this.#position
    this.#release()
  }

  #modeError(): TypeError {
    return new TypeError(
      `This cursor is already being read as ${this.#mode}. Create another one with replay() or tail().`,
    )
  }
}

function firstEntries<T>(chunk: Chunk<T>, count: number, isReverse: boolean): Chunk<T> {
  const { index } = chunk[count - 1]!
  const range = { firstIndex: isReverse ? index : chunk.firstIndex, lastIndex: isReverse ? chunk.lastIndex : index }
  return Object.assign(chunk.slice(0, count), range)
}

class CursorChunks<T> implements AsyncIterableIterator<Chunk<T>, void, undefined> {
  readonly #next: () => Promise<IteratorResult<Chunk<T>, void>>
  readonly #close: () => void
  #isIterated = false

  constructor(next: () => Promise<IteratorResult<Chunk<T>, void>>, close: () => void) {
    this.#next = next
    this.#close = close
  }

  next(): Promise<IteratorResult<Chunk<T>, void>> {
    return this.#next()
  }

  return(): Promise<IteratorResult<Chunk<T>, void>> {
    this.#close()
    return Promise.resolve(done)
  }

  [Symbol.asyncIterator](): this {
    if (this.#isIterated) throw iteratedTwice('chunk iterator')
    this.#isIterated = true
    return this
  }
}

function iteratedTwice(what: string): TypeError {
  return new TypeError(`This ${what} can be iterated only once. Create another one with replay() or tail().`)
}
