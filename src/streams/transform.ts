import type { Transform } from 'node:stream'
import type { Log, LogCursor } from '../core/backend.js'
import { WalError } from '../core/errors.js'
import type { Chunk, StreamInputOptions } from '../core/types.js'
import { nextTick } from '../util/timers.js'
import { closedError, disposeStream, settle, settledUpTo } from './ending.js'
import { IndexRuns } from './index-runs.js'
import { acceptorOf, answerWrite, destroyOnAbort, Intake } from './intake.js'
import { Duplex } from './node-stream.js'
import { refuseBytes } from './refuse-bytes.js'

type Callback = (error?: Error | null) => void

/**
 * A Transform with data going in and the entries they became coming out once committed, as they read back, in order: durability in
 * the middle of a pipeline. Entries that others append meanwhile are not among them.
 */
export function transform<T, In>(log: Log<T, In>, options: StreamInputOptions = {}): Transform {
  // A Duplex in truth: there is no step from one chunk to its result that could be overridden.
  return new LogTransform(log, acceptorOf('transform()', log, options), options) as unknown as Transform
}

class LogTransform<T, In> extends Duplex {
  readonly #log: Log<T, In>
  readonly #intake: Intake<In>
  readonly #leaves: (() => void)[] = []
  /** What was accepted here and has not come out yet. */
  readonly #own = new IndexRuns()
  #lastIndex = 0
  #cursor: LogCursor<T> | undefined
  /** True while `#own` is not empty: entries are read and pushed. */
  #pumping = false
  /** Set while the reader's buffer is full. */
  #resume: (() => void) | undefined
  /** The callback of a write, held back while the reader's buffer is full. */
  #heldWrite: Callback | undefined
  /** Set once all writes are accepted: what is left to do when all of them have come out. */
  #finish: (() => void) | undefined

  constructor(log: Log<T, In>, accept: (chunk: unknown) => number, options: StreamInputOptions) {
    const { signal, highWaterMark: writableHighWaterMark } = options
    // A mark of 1 for what comes out: the log's chunks are pushed whole, and the next one is read when the last is gone.
    super({
      objectMode: true,
      readableHighWaterMark: 1,
      ...(writableHighWaterMark !== undefined && { writableHighWaterMark }),
    })
    this.#log = log
    this.#intake = new Intake(log, chunk => this.#accepted(accept(chunk)))
    this.#leaves.push(log.onEnd(error => this.#logEnded(error)))
    this.#leaves.push(log.onTakeBack(lastIndex => this.#takenBack(lastIndex)))
    this.#leaves.push(destroyOnAbort(this, signal))
  }

  override write(chunk: unknown, encoding?: BufferEncoding | Callback, callback?: Callback): boolean {
    const more = super.write(chunk, encoding as BufferEncoding, callback)
    return answerWrite(this, more, this.#intake.isWaiting || this.#heldWrite !== undefined)
  }

  override pipe<D extends NodeJS.WritableStream>(target: D, options?: { end?: boolean }): D {
    refuseBytes(this, target)
    return super.pipe(target, options)
  }

  override _write(chunk: unknown, _encoding: BufferEncoding, callback: Callback): void {
    this.#intake.admit(chunk, error => this.#written(callback, error))
  }

  override _writev(chunks: { chunk: unknown }[], callback: Callback): void {
    this.#intake.admitAll(chunks, error => this.#written(callback, error))
  }

  override _read(): void {
    const { resume, heldWrite } = this.#takeHeld()
    resume?.()
    heldWrite?.()
  }

  override _final(callback: Callback): void {
    this.#finish = () => settle(settledUpTo(this.#log, this.#lastIndex), error => this.#finished(callback, error))
    if (!this.#pumping) this.#finish()
  }

  override _destroy(error: Error | null, callback: Callback): void {
    for (const leave of this.#leaves) leave()
    this.#dropCursor()
    this.#intake.stop(error)
    const { resume, heldWrite } = this.#takeHeld()
    resume?.()
    heldWrite?.()
    callback(error)
  }

  override [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.writableFinished && this.readableEnded)
  }

  #accepted(index: number): void {
    this.#lastIndex = index
    this.#own.add(index)
    if (this.#pumping) return
    // Where others have appended since it last read, their entries need not be read.
    if (this.#cursor?.nextIndex !== index) this.#dropCursor()
    this.#pumping = true
    this.#pump().catch(error => this.destroy(error))
  }

  #dropCursor(): void {
    this.#cursor?.close()
    this.#cursor = undefined
  }

  async #pump(): Promise<void> {
    while (!this.#own.isEmpty) {
      this.#cursor ??= this.#log.cursor({ from: this.#own.first, live: true })
      const chunk = await this.#cursor.next()
      if (this.destroyed) return
      if (chunk === undefined) throw closedError(this.#log.name)
      await this.#passOn(chunk)
      if (this.destroyed) return
    }
    this.#pumping = false
    this.#finish?.()
  }

  /**
   * Resolves once more is asked for, or the stream was destroyed. In a tick of its own: what a listener throws is then an uncaught
   * exception, as with any stream.
   */
  #passOn(chunk: Chunk<T>): Promise<void> {
    return new Promise(resolve => {
      nextTick(() => {
        if (this.destroyed || this.#pushOwn(chunk)) resolve()
        else this.#resume = resolve
      })
    })
  }

  /** False when the reader's buffer is full. */
  #pushOwn(chunk: Chunk<T>): boolean {
    let more = true
    for (const entry of chunk) {
      if (this.#own.take(entry.index)) more = this.push(entry)
    }
    return more
  }

  #written(callback: Callback, error: Error | null | undefined): void {
    if (!error && this.#resume && !this.destroyed) this.#heldWrite = callback
    else callback(error)
  }

  #finished(callback: Callback, error: Error | undefined): void {
    if (!error) this.push(null)
    callback(error)
  }

  #takeHeld(): { resume: (() => void) | undefined; heldWrite: Callback | undefined } {
    const held = { resume: this.#resume, heldWrite: this.#heldWrite }
    this.#resume = this.#heldWrite = undefined
    return held
  }

  #takenBack(lastIndex: number): void {
    const lost = this.#own.last
    // What has come out already is no loss, but the cursor that has read it goes no further.
    if (lost === 0) this.#dropCursor()
    if (lost <= lastIndex) return
    const firstIndex = lastIndex + 1
    const message = `Entries up to ${lost} were removed by truncateAfter or reset before they had come out of this stream.`
    this.destroy(new WalError('WAL_TRUNCATED', message, { firstIndex, lastIndex: lost, lost: 'after' }))
  }

  #logEnded(error: WalError | undefined): void {
    if (error) this.destroy(error)
    else if (!this.#finish) this.destroy(closedError(this.#log.name))
  }
}
