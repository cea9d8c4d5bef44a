import type { Readable as NodeReadable } from 'node:stream'
import { types } from 'node:util'
import type { LogCursor, LogReader } from '../core/backend.js'
import { metadataOf } from '../core/entry.js'
import { WalError } from '../core/errors.js'
import type { Chunk, Entry, EntryStream } from '../core/types.js'
import { onAbort } from '../util/abort.js'
import { keepAliveUntil } from '../util/keep-alive.js'
import { nextTick } from '../util/timers.js'
import { abortError, disposeStream, rejectByteStream } from './lifecycle.js'
import { OPERATORS, type Operator, Readable } from './node-stream.js'
import type { ReadableRequest } from './read-options.js'

/**
 * Creates the stream returned by readable(). The start position is resolved immediately, but an index out of range is
 * reported on the first read. The signal behaves like `stream.addAbortSignal()`.
 */
export function readable<T>(log: LogReader<T>, request: ReadableRequest<T>): EntryStream<T> {
  const stream = new LogReadable(log, request)
  return releaseWith(stream, () => stream.destroy())
}

/**
 * Calls `release` as soon as a stream or iterator derived from `stream` is abandoned. Both are built on async
 * generators, which finish their pending read first. On a quiet log, that would keep the cursor open indefinitely.
 */
export function releaseWith<S extends NodeReadable>(stream: S, release: () => void): S {
  const operators = stream as unknown as Record<(typeof OPERATORS)[number], Operator>
  for (const name of OPERATORS) {
    const derive = operators[name]
    operators[name] = (...args) => releaseWith(callBefore(derive.apply(stream, args), '_destroy', release), release)
  }
  const iterate = stream.iterator
  stream.iterator = options => {
    const iterator = iterate.call(stream, options)
    if (options?.destroyOnReturn === false) return iterator
    return callBefore(callBefore(iterator, 'return', release), 'throw', release)
  }
  stream[Symbol.asyncIterator] = () => stream.iterator()
  return stream
}

function callBefore<T extends object>(target: T, method: keyof T, before: () => void): T {
  const original = target[method] as (...args: unknown[]) => unknown
  const wrapped = (...args: unknown[]) => {
    before()
    return original.apply(target, args)
  }
  return Object.assign(target, { [method]: wrapped })
}

const EMPTY_CHUNK: Chunk<never> = Object.freeze(Object.assign([], { firstIndex: 0, lastIndex: 0 }))

/**
 * Keeps the current chunk outside the stream's buffer and pushes entries on demand, so that entries truncated in the
 * meantime can be dropped.
 */
class LogReadable<T> extends Readable implements EntryStream<T> {
  #cursor: LogCursor<T> | undefined
  /** The error from opening the cursor. */
  #failure: unknown
  #unsubscribe: () => void = () => undefined
  #chunk: Chunk<T> = EMPTY_CHUNK
  /** Offset in `#chunk` of the next entry to push. Pushing stops at `#limit`. */
  #position = 0
  #limit = 0
  #lastPushed = 0
  /** First index of the read in flight. */
  #readingFrom: number | undefined
  /** The read in flight contains truncated entries. Its result is discarded and the cursor rereads the range. */
  #dropNext = false
  /** `_read()` was called and has not been satisfied yet. */
  #hasDemand = false
  #isPushing = false
  readonly #ref: boolean

  readonly #isText: boolean

  constructor(log: LogReader<T>, { cursor, signal, as, highWaterMark, ref }: ReadableRequest<T>) {
    super({ objectMode: as === 'entries', highWaterMark })
    this.#isText = as === 'ndjson'
    this.#ref = ref
    if (signal?.aborted) {
      this.destroy(abortError(signal.reason))
      return
    }
    try {
      this.#cursor = log.cursor({
        ...cursor,
        onTruncated: (kept, next) => this.#onTruncate(kept, next),
        onLost: error => this.destroy(error),
      })
      this.#lastPushed = this.#cursor.nextIndex - 1
    } catch (error) {
      this.#failure = error
    }
    if (signal) this.#unsubscribe = onAbort(signal, reason => this.destroy(abortError(reason)))
  }

  override pipe<D extends NodeJS.WritableStream>(target: D, options?: { end?: boolean }): D {
    if (!this.#isText) rejectByteStream(this, target, "use readable({ as: 'ndjson' })")
    return super.pipe(target, options)
  }

  override _read(): void {
    this.#hasDemand = true
    if (this.destroyed || this.#isPushing || this.#readingFrom !== undefined) return
    this.#pushEntries()
    if (this.#hasDemand && !this.destroyed) this.#load()
  }

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    this.#unsubscribe()
    this.#cursor?.close()
    this.#chunk = EMPTY_CHUNK
    this.#position = this.#limit = 0
    callback(error)
  }

  override [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.readableEnded)
  }

  #pushEntries(): void {
    this.#isPushing = true
    try {
      while (this.#hasDemand && this.#position < this.#limit) {
        const entry = this.#chunk[this.#position++]!
        this.#lastPushed = entry.index
        this.#hasDemand = false
        if (this.#pushEntry(entry)) this.#hasDemand = true
      }
    } finally {
      // A 'data' listener can throw without ending the process.
      this.#isPushing = false
    }
  }

  /** Returns false on backpressure or error. */
  #pushEntry(entry: Entry<T>): boolean {
    if (!this.#isText) return this.push(entry)
    let line: string
    try {
      line = entryLine(entry)
    } catch (error) {
      this.destroy(error as Error)
      return false
    }
    return this.push(Buffer.from(line))
  }

  #load(): void {
    this.#readingFrom = this.#cursor?.nextIndex ?? 0
    // Leave the promise chain, so that a throwing listener causes an uncaught exception, as with any stream.
    this.#nextChunk().then(
      chunk => nextTick(() => this.#deliver(chunk)),
      error => nextTick(() => this.destroy(error)),
    )
  }

  async #nextChunk(): Promise<Chunk<T> | undefined> {
    if (this.#cursor) return keepAliveUntil(this.#cursor.next(), this.#ref)
    throw this.#failure
  }

  #deliver(chunk: Chunk<T> | undefined): void {
    const isStale = this.#dropNext
    this.#readingFrom = undefined
    this.#dropNext = false
    if (this.destroyed) return
    if (chunk === undefined) {
      this.push(null)
      return
    }
    if (!isStale) this.#setChunk(chunk)
    this._read()
  }

  #setChunk(chunk: Chunk<T>): void {
    this.#chunk = chunk
    this.#position = 0
    this.#limit = chunk.length
  }

  /** Drops buffered entries after index `kept`. Returns the last index that has been or will be pushed. */
  #onTruncate(kept: number, next: number): number {
    const isReading = this.#readingFrom !== undefined
    if (this.#lastPushed > kept) this.#rewindBuffer()
    const delivered = isReading && this.#chunk !== EMPTY_CHUNK ? this.#readingFrom! - 1 : this.#lastPushed
    if (isReading) {
      this.#dropNext ||= next > this.#readingFrom!
      return delivered
    }
    let limit = this.#position
    while (limit < this.#limit && this.#chunk[limit]!.index <= kept) limit++
    this.#limit = limit
    return Math.max(delivered, Math.min(this.#chunk.lastIndex, kept))
  }

  /**
   * Empties the stream's buffer and rewinds to its first entry. Not possible with a 'data' listener, because read()
   * would emit the entries.
   */
  #rewindBuffer(): void {
    if (this.#isText || this.readableLength === 0 || this.listenerCount('data') > 0) return
    // Keep these read() calls from triggering another push.
    this.#isPushing = true
    const unread = this.read() as Entry<T> | null
    while (this.readableLength > 0) this.read()
    this.#isPushing = false
    if (unread === null) return
    this.#lastPushed = unread.index - 1
    this.#chunk = EMPTY_CHUNK
    this.#position = this.#limit = 0
    if (this.#hasDemand) nextTick(() => this._read())
  }
}

/** Serializes an entry as one NDJSON line. A binary payload is written as `base64` instead of `data`. */
export function entryLine<T>(entry: Entry<T>): string {
  const { index, data } = entry
  const head = JSON.stringify(metadataOf(entry)).slice(0, -1)
  if (types.isUint8Array(data)) {
    const bytes = Buffer.from(data.buffer, data.byteOffset, data.byteLength)
    return `${head},"base64":"${bytes.toString('base64')}"}\n`
  }
  return `${head},"data":${stringifyData(index, data)}}\n`
}

function stringifyData(index: number, data: unknown): string {
  let text: string | undefined
  let cause: unknown
  try {
    text = JSON.stringify(data)
  } catch (error) {
    cause = error
  }
  if (text !== undefined) return text
  const message = `Entry ${index} cannot be serialized as JSON for readable({ as: 'ndjson' }) or 'sse'. Read entries as objects and serialize them yourself.`
  throw new WalError('WAL_INVALID_ENTRY', message, { index, cause })
}
