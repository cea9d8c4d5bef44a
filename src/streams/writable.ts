import type { Writable as NodeWritable } from 'node:stream'
import type { Log } from '../core/backend.js'
import type { WalError } from '../core/errors.js'
import type { StreamInputOptions } from '../core/types.js'
import { acceptorOf, answerWrite, destroyOnAbort, Intake } from './intake.js'
import { closedError, disposeStream, settle, waitForSettled } from './lifecycle.js'
import { Writable } from './node-stream.js'

type Callback = (error?: Error | null) => void

/**
 * A Writable, always in object mode, each chunk of which becomes an entry. A write's callback means accepted; `'finish'` means
 * durable (with `sync: 'never'`: committed).
 */
export function writable<In>(log: Log<unknown, In>, options: StreamInputOptions = {}): NodeWritable {
  return new LogWritable(log, acceptorOf('writable()', log, options), options)
}

class LogWritable<In> extends Writable {
  readonly #log: Log<unknown, In>
  readonly #intake: Intake<In>
  readonly #subscriptions: (() => void)[] = []
  /** All chunks are accepted: closing the log now makes them durable, so it is no reason to fail. */
  #finishing = false
  /** Of the last entry it has handed to the log; 0 before the first. */
  #lastIndex = 0

  /** Streams that are piped into this one. */
  readonly #sources = new Set<unknown>()

  constructor(log: Log<unknown, In>, accept: (chunk: unknown) => number, options: StreamInputOptions) {
    const { signal, highWaterMark } = options
    super({ objectMode: true, ...(highWaterMark !== undefined && { highWaterMark }) })
    this.#log = log
    this.#intake = new Intake(log, chunk => {
      this.#lastIndex = accept(chunk)
    })
    this.on('pipe', source => this.#sources.add(source)).on('unpipe', source => this.#sources.delete(source))
    this.#subscriptions.push(log.onEnd(error => this.#onLogEnd(error)))
    this.#subscriptions.push(destroyOnAbort(this, signal))
  }

  override write(chunk: unknown, encoding?: BufferEncoding | Callback, callback?: Callback): boolean {
    const more = super.write(chunk, encoding as BufferEncoding, callback)
    return answerWrite(this, more, this.#intake.isWaiting)
  }

  override _write(chunk: unknown, _encoding: BufferEncoding, callback: Callback): void {
    this.#intake.admit(chunk, callback)
  }

  override _writev(chunks: { chunk: unknown }[], callback: Callback): void {
    this.#intake.admitAll(chunks, callback)
  }

  override _final(callback: Callback): void {
    this.#finishing = true
    settle(waitForSettled(this.#log, this.#lastIndex), callback)
  }

  override _destroy(error: Error | null, callback: Callback): void {
    for (const unsubscribe of this.#subscriptions) unsubscribe()
    this.#intake.stop(error)
    callback(error)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.writableFinished)
  }

  #onLogEnd(error: WalError | undefined): void {
    if (error) this.destroy(error)
    else if (this.#finishing) return
    else if (this.#isFed || this.writableLength > 0 || this.#intake.isWaiting) this.destroy(closedError(this.#log.name))
    else this.end()
  }

  /**
   * Whether more is to come: a stream is piped into it, or what `pipeline` takes from an iterable or the web's streams, which wait for
   * its drain all the time. What they copied is only a part then.
   */
  get #isFed(): boolean {
    return this.#sources.size > 0 || (this.listenerCount('drain') > 0 && this.listenerCount('error') > 0)
  }
}
