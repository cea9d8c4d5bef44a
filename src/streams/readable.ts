import type { LogCursor, LogReader } from '../core/backend.js'
import type { Chunk, Entry, EntryStream } from '../core/types.js'
import { onAbort } from '../util/abort.js'
import { whileAwaited } from '../util/keep-alive.js'
import { nextTick } from '../util/timers.js'
import { abortError, disposeStream } from './ending.js'
import { entryLine } from './entry-line.js'
import { Readable } from './node-stream.js'
import type { ReadableRequest } from './read-options.js'
import { refuseBytes } from './refuse-bytes.js'

/**
 * A log's entries as a Readable in object mode. The position is fixed at the call; that it is out of range is told when the stream
 * is first read. A signal destroys it as `stream.addAbortSignal` does.
 */
export function readable<T>(log: LogReader<T>, request: ReadableRequest<T>): EntryStream<T> {
  return new LogReadable(log, request)
}

const nothing: Chunk<never> = Object.freeze(Object.assign([], { firstIndex: 0, lastIndex: 0 }))

/**
 * It keeps the chunk in hand to itself and passes on what is asked for, so that entries which are removed meanwhile are still its own
 * to drop: what lies in a stream's buffer cannot be taken back.
 */
class LogReadable<T> extends Readable implements EntryStream<T> {
  #cursor: LogCursor<T> | undefined
  /** Why there is no cursor. */
  #failure: unknown
  #unsubscribe: () => void = () => undefined
  #chunk: Chunk<T> = nothing
  /** Place in `#chunk` of the entry that is passed on next, and where passing on stops. */
  #position = 0
  #limit = 0
  /** Last index that was passed on. */
  #passed = 0
  /** Where the chunk starts that is being read. */
  #readingFrom: number | undefined
  /** The chunk that is on its way holds entries that were removed; the cursor reads on from before it. */
  #dropNext = false
  /** More was asked for while a chunk was on its way, or while the one in hand was passed on. */
  #wanted = false
  #isPassing = false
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
        onTakenBack: (kept, next) => this.#takenBack(kept, next),
        onLost: error => this.destroy(error),
      })
      this.#passed = this.#cursor.nextIndex - 1
    } catch (error) {
      this.#failure = error
    }
    if (signal) this.#unsubscribe = onAbort(signal, reason => this.destroy(abortError(reason)))
  }

  override pipe<D extends NodeJS.WritableStream>(target: D, options?: { end?: boolean }): D {
    if (!this.#isText) refuseBytes(this, target, "ask for lines of JSON: readable({ as: 'ndjson' })")
    return super.pipe(target, options)
  }

  override _read(): void {
    this.#wanted = true
    if (this.destroyed || this.#isPassing || this.#readingFrom !== undefined) return
    this.#passOn()
    if (this.#wanted && !this.destroyed) this.#load()
  }

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    this.#unsubscribe()
    this.#cursor?.close()
    this.#chunk = nothing
    this.#position = this.#limit = 0
    callback(error)
  }

  override [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.readableEnded)
  }

  /** Passes on what is in hand, as far as it is asked for. */
  #passOn(): void {
    this.#isPassing = true
    try {
      while (this.#wanted && this.#position < this.#limit) {
        const entry = this.#chunk[this.#position++]!
        this.#passed = entry.index
        this.#wanted = false
        if (this.#pass(entry)) this.#wanted = true
      }
    } finally {
      // A listener for 'data' may throw, and the process go on.
      this.#isPassing = false
    }
  }

  /** False when nothing more is asked for. */
  #pass(entry: Entry<T>): boolean {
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
    // Each in a tick of its own: what a listener throws is then an uncaught exception, as with any stream.
    this.#nextChunk().then(
      chunk => nextTick(() => this.#deliver(chunk)),
      error => nextTick(() => this.destroy(error)),
    )
  }

  async #nextChunk(): Promise<Chunk<T> | undefined> {
    if (this.#cursor) return whileAwaited(this.#cursor.next(), this.#ref)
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
    if (!isStale) this.#take(chunk)
    this._read()
  }

  #take(chunk: Chunk<T>): void {
    this.#chunk = chunk
    this.#position = 0
    this.#limit = chunk.length
  }

  /** Entries above `kept` were removed: of what is in hand they are dropped. Returns the last index that was or will be passed on. */
  #takenBack(kept: number, next: number): number {
    const isReading = this.#readingFrom !== undefined
    if (this.#passed > kept) this.#unpass()
    const handedOut = isReading && this.#chunk !== nothing ? this.#readingFrom! - 1 : this.#passed
    if (isReading) {
      this.#dropNext ||= next > this.#readingFrom!
      return handedOut
    }
    let limit = this.#position
    while (limit < this.#limit && this.#chunk[limit]!.index <= kept) limit++
    this.#limit = limit
    return Math.max(handedOut, Math.min(this.#chunk.lastIndex, kept))
  }

  /** What lies in the buffer, and nobody has read: the cursor reads on from there. A listener for 'data' has it as good as read. */
  #unpass(): void {
    if (this.#isText || this.readableLength === 0 || this.listenerCount('data') > 0) return
    // Reading here asks for nothing more yet.
    this.#isPassing = true
    const unread = this.read() as Entry<T> | null
    while (this.readableLength > 0) this.read()
    this.#isPassing = false
    if (unread === null) return
    this.#passed = unread.index - 1
    this.#chunk = nothing
    this.#position = this.#limit = 0
    if (this.#wanted) nextTick(() => this._read())
  }
}
