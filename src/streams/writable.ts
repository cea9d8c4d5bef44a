import type { Log } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import type { StreamInputOptions, StreamReport, WalWritable } from '../core/types.js'
import { applyBackpressure, type Callback, StreamAppender } from './appender.js'
import { closedError, destroyOnAbort, disposeStream, settle } from './lifecycle.js'
import { Writable } from './node-stream.js'

/**
 * Creates the object-mode stream returned by writable(). A write callback means that the chunk was accepted. `'finish'`
 * means that all entries are durable, or committed with `sync: 'never'`.
 */
export function writable<In>(log: Log<unknown, In>, options: StreamInputOptions = {}): WalWritable {
  return new LogWritable(log, new StreamAppender('writable()', log, options), options)
}

class LogWritable<In> extends Writable {
  readonly #log: Log<unknown, In>
  readonly #appender: StreamAppender<In>
  readonly #subscriptions: (() => void)[] = []
  /** Streams that are piped into this one. */
  readonly #sources = new Set<unknown>()
  /** All chunks are accepted. Closing the log now makes them durable, so it is not an error. */
  #finishing = false

  constructor(log: Log<unknown, In>, appender: StreamAppender<In>, { signal, highWaterMark }: StreamInputOptions) {
    super({ objectMode: true, ...(highWaterMark !== undefined && { highWaterMark }) })
    this.#log = log
    this.#appender = appender
    this.on('pipe', source => this.#sources.add(source)).on('unpipe', source => this.#sources.delete(source))
    this.#subscriptions.push(log.onEnd(error => this.#onLogEnd(error)))
    this.#subscriptions.push(destroyOnAbort(this, signal))
  }

  get committedEntries(): number {
    return this.#appender.report.committedEntries
  }

  get firstIndex(): number | undefined {
    return this.#appender.report.firstIndex
  }

  get lastIndex(): number | undefined {
    return this.#appender.report.lastIndex
  }

  get skippedChunks(): number {
    return this.#appender.report.skippedChunks
  }

  settled(): Promise<StreamReport> {
    return this.#appender.settled()
  }

  override write(chunk: unknown, encoding?: BufferEncoding | Callback, callback?: Callback): boolean {
    const hasRoom = super.write(chunk, encoding as BufferEncoding, callback)
    return applyBackpressure(this, hasRoom, this.#appender.isWaiting)
  }

  override _write(chunk: unknown, _encoding: BufferEncoding, callback: Callback): void {
    this.#appender.write(chunk, callback)
  }

  override _writev(chunks: { chunk: unknown }[], callback: Callback): void {
    this.#appender.writev(chunks, callback)
  }

  override _final(callback: Callback): void {
    this.#finishing = true
    settle(this.#appender.finish(), callback)
  }

  override _destroy(error: Error | null, callback: Callback): void {
    for (const unsubscribe of this.#subscriptions) unsubscribe()
    this.#appender.destroy(error, callback)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.writableFinished)
  }

  #onLogEnd(error: WalError | undefined): void {
    if (error) this.destroy(error)
    else if (this.#finishing) return
    else if (this.#hasSource || this.writableLength > 0 || this.#appender.isWaiting)
      this.destroy(closedError(this.#log.name))
    else this.end()
  }

  /**
   * Whether more data is expected, so that finishing now would pass off a partial copy as complete. Iterables in
   * pipeline() and web streams do not call pipe(), but keep listeners for 'drain' and 'error'.
   */
  get #hasSource(): boolean {
    return this.#sources.size > 0 || (this.listenerCount('drain') > 0 && this.listenerCount('error') > 0)
  }
}
