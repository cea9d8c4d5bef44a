import type { AcceptBatchOptions, Log } from '../core/backend.js'
import type { ProducerLease, ProducerState } from '../core/keys.js'
import type { EntryInput, IndexRange, StreamInputOptions, StreamReport, WalWritable } from '../core/types.js'
import { applyBackpressure, type Callback, withNumber } from '../streams/appender.js'
import { checkInputOptions, createSplitter, toBatch } from '../streams/input.js'
import { closedError, destroyedError, destroyOnAbort, disposeStream, settle } from '../streams/lifecycle.js'
import type { LineSplitter, Lines } from '../streams/line-splitter.js'
import { Writable } from '../streams/node-stream.js'
import { StreamProducers } from '../streams/producer.js'
import { nextTurn } from '../util/timers.js'
import type { Link, LinkedStream } from './link.js'
import type { WireProducer } from './protocol.js'

/** Unacknowledged chunks and bytes at which a stream applies backpressure. */
const WINDOW = { chunks: 2048, bytes: 4 << 20 }

type Item = { chunk: unknown; line?: number }

let lastStreamId = 0

/**
 * writable() of a shared log. Chunks are validated, numbered and skipped here by the same code as in `Wal`, and are then
 * pipelined to the owner, which holds the producer leases.
 */
export class SharedWritable extends Writable implements WalWritable, LinkedStream {
  committedEntries = 0
  firstIndex: number | undefined
  lastIndex: number | undefined
  readonly #id = ++lastStreamId
  readonly #link: Link
  readonly #options: StreamInputOptions
  readonly #splitter: LineSplitter | undefined
  readonly #producers: StreamProducers<unknown>
  /** By leased id: the last sequence that is known to be stored. Null if there is none, undefined until it is loaded. */
  readonly #sequences = new Map<string, string | null | undefined>()
  /** Oldest first. These promises never reject. */
  readonly #unacknowledged = new Set<Promise<void>>()
  #unacknowledgedBytes = 0
  #chunks = 0
  #line: number | undefined
  #isWaiting = false
  #failure: Error | undefined
  #releasing: Promise<void> | undefined
  readonly #unsubscribe: () => void

  constructor(link: Link, options: StreamInputOptions = {}) {
    checkInputOptions('writable()', options)
    const { input, signal, highWaterMark } = options
    super({
      objectMode: input !== 'lines',
      decodeStrings: false,
      ...(highWaterMark !== undefined && { highWaterMark }),
    })
    this.#link = link
    this.#options = { ...options }
    const log = this.#remoteLog()
    this.#splitter = options.input === 'lines' ? createSplitter(log, options) : undefined
    this.#producers = new StreamProducers(log, options.producer)
    link.streams.add(this)
    this.#unsubscribe = destroyOnAbort(this, signal)
  }

  get skippedChunks(): number {
    return this.#producers.skippedChunks
  }

  get unterminatedBytes(): number {
    return this.#splitter?.unterminatedBytes ?? 0
  }

  async settled(): Promise<StreamReport> {
    await Promise.all(this.#unacknowledged)
    const { committedEntries, firstIndex, lastIndex, skippedChunks } = this
    return { committedEntries, firstIndex, lastIndex, skippedChunks }
  }

  reconnected(): void {
    for (const [producer, expected] of this.#sequences) {
      const leased = this.#link.calls.call({ op: 'lease', stream: this.#id, producer, expected }, { isFirst: true })
      leased.catch(error => this.#fail(error))
    }
  }

  /** As in `Wal`, an idle stream without an error listener stays open, and its next chunk fails. */
  interrupt(): void {
    const isWatched = this.listenerCount('error') > 0
    if (this.writableLength > 0 || (isWatched && !this.writableEnded))
      this.destroy(closedError(this.#link.config.directory))
  }

  override write(chunk: unknown, encoding?: BufferEncoding | Callback, callback?: Callback): boolean {
    const hasRoom = super.write(chunk, encoding as BufferEncoding, callback)
    return applyBackpressure(this, hasRoom, this.#isWaiting)
  }

  override _writev(chunks: Item[], callback: Callback): void {
    this.#write(this.#splitter?.write(chunks) ?? { lines: chunks }, callback)
  }

  override _final(callback: Callback): void {
    this.#write(this.#splitter?.end() ?? { lines: [] }, error =>
      error ? callback(error) : settle(this.#finish(), callback),
    )
  }

  /** A failure is reported once the report is final and the ids are free. An abort does not wait. */
  override _destroy(error: Error | null, callback: Callback): void {
    this.#unsubscribe?.()
    const released = this.settled().then(() => this.#release())
    if (error?.name === 'AbortError') callback(error)
    else settle(released, () => callback(this.#failure ?? error))
  }

  [Symbol.asyncDispose](): Promise<void> {
    return disposeStream(this, this.writableFinished)
  }

  /** Calls back synchronously unless it has to wait for a producer or for room in the window. */
  #write({ lines, error }: { lines: readonly Item[]; error?: Lines['error'] }, callback: Callback, first = 0): void {
    let wait: Promise<void> | undefined
    let next = first
    try {
      while (next < lines.length && (wait = this.#tryAppend(lines[next]!)) === undefined) next++
    } catch (thrown) {
      callback(this.#numbered(thrown, this.#chunks + 1, this.#line))
      return
    }
    if (wait === undefined) {
      callback(error)
      return
    }
    this.#isWaiting = true
    settle(wait, failure => {
      this.#isWaiting = false
      if (failure || this.destroyed) callback(failure ?? this.#failure ?? destroyedError())
      else this.#write({ lines, error }, callback, next)
    })
  }

  /** Returns what to wait for if the chunk cannot be appended yet. */
  #tryAppend({ chunk, line }: Item): Promise<void> | undefined {
    if (this.#unacknowledged.size >= WINDOW.chunks || this.#unacknowledgedBytes >= WINDOW.bytes) {
      const [oldest] = this.#unacknowledged
      return oldest!.then(() => nextTurn())
    }
    this.#line = line
    if (this.#producers.append(chunk, toBatch('writable()', chunk, this.#options)) === 'unloaded')
      return this.#producers.load() ?? Promise.resolve()
    this.#chunks++
    return undefined
  }

  async #finish(): Promise<void> {
    await this.settled()
    if (this.#failure !== undefined) throw this.#failure
    await this.#producers.finish(this.#link.config.logger)
    await this.#release()
  }

  /** The part of a log that StreamProducers and the line splitter use. */
  #remoteLog(): Log<unknown, unknown> {
    const link = this.#link
    const log = {
      name: link.config.directory,
      encoding: link.config.encoding,
      get status() {
        return link.isClosing ? 'closing' : 'open'
      },
      encode: (data: unknown) => link.encode(data),
      leaseProducer: (id: string) => this.#lease(id),
      acceptEncoded: (entries: EntryInput<Uint8Array>[], options: AcceptBatchOptions) => this.#send(entries, options),
      acceptBatch: (entries: EntryInput<unknown>[]) =>
        this.#send(
          entries.map(entry => ({ ...entry, data: link.encode(entry.data) })),
          {},
        ),
    }
    return log as unknown as Log<unknown, unknown>
  }

  #send(entries: readonly EntryInput<Uint8Array>[], { producer }: AcceptBatchOptions): void {
    const [chunk, line] = [this.#chunks + 1, this.#line]
    const bytes = entries.reduce((sum, { data }) => sum + data.length, 0)
    const count = (range: IndexRange) => {
      if (producer !== undefined) this.#sequences.set(producer.id, String(producer.sequence))
      if (range.count === 0) return
      this.committedEntries += range.count
      this.firstIndex = Math.min(this.firstIndex ?? Infinity, range.firstIndex)
      this.lastIndex = Math.max(this.lastIndex ?? 0, range.lastIndex)
    }
    const acknowledged: Promise<void> = this.#link
      .append(entries, { producer }, { stream: this.#id })
      .then(count, error => this.#failure ?? this.#fail(this.#numbered(error, chunk, line)))
      .then(() => {
        this.#unacknowledged.delete(acknowledged)
        this.#unacknowledgedBytes -= bytes
      })
    this.#unacknowledged.add(acknowledged)
    this.#unacknowledgedBytes += bytes
  }

  #lease(producer: string): ProducerLease {
    const stored = async (): Promise<ProducerState | undefined> => {
      if (this.#releasing !== undefined) throw destroyedError()
      this.#link.assertUsable()
      const state = await this.#link.calls.call<(WireProducer & ProducerState) | undefined>({
        op: 'lease',
        stream: this.#id,
        producer,
      })
      if (this.#sequences.get(producer) === undefined) this.#sequences.set(producer, state?.sequence ?? null)
      return state && { ...(state as ProducerState), sequence: BigInt(state.sequence) }
    }
    this.#sequences.set(producer, undefined)
    // The id is exclusive from now on, not only from the first chunk.
    stored().catch(error => this.#fail(error))
    return { stored, release: () => undefined }
  }

  /** Never rejects: an owner that cannot be reached releases the ids when the connection ends. */
  #release(): Promise<void> {
    this.#link.streams.delete(this)
    const release = async () => {
      this.#link.assertUsable()
      await this.#link.calls.call({ op: 'release', stream: this.#id })
    }
    this.#releasing ??= release().catch(() => undefined)
    return this.#releasing
  }

  #fail(error: Error): void {
    this.#failure ??= error
    this.#link.calls.cancel(this.#id, error)
    this.destroy(error)
  }

  /** The link's failure is shared with other callers and stays unchanged. */
  #numbered(error: unknown, chunk: number, line: number | undefined): Error {
    if (error === this.#link.failure) return error as Error
    return line === undefined ? withNumber(error, 'chunk', chunk) : withNumber(error, 'line', line)
  }
}
