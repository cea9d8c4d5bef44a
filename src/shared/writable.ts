import type { AcceptBatchOptions } from '../core/backend.js'
import type { ProducerLease, ProducerState } from '../core/keys.js'
import type { Encoding, EntryInput, IndexRange, StreamInputOptions, StreamReport, WalWritable } from '../core/types.js'
import { type Callback, type Item, withNumber } from '../streams/appender.js'
import { checkInputOptions, createSplitter, toBatch } from '../streams/input.js'
import { destroyedError, settle } from '../streams/lifecycle.js'
import type { LineSplitter, Lines } from '../streams/line-splitter.js'
import { type ProducerLog, StreamProducers } from '../streams/producer.js'
import { type Appender, type EndingLog, writableOf } from '../streams/writable.js'
import { nextTurn } from '../util/timers.js'
import type { Link, LinkedStream } from './link.js'
import type { WireProducer } from './protocol.js'

/** Unacknowledged chunks and bytes at which a stream applies backpressure. */
const WINDOW = { chunks: 2048, bytes: 4 << 20 }

/** Creates the stream returned by writable() of a shared log. */
export function sharedWritable(link: Link, options: StreamInputOptions = {}): WalWritable {
  checkInputOptions('writable()', options)
  const log = new RemoteLog(link)
  return writableOf(log, new RemoteAppender(log, { ...options }), options)
}

/**
 * Validates, numbers and skips chunks with the same code as StreamAppender, which cannot be used itself because it needs
 * each chunk's indexes or rejection synchronously.
 */
class RemoteAppender implements Appender {
  isWaiting = false
  readonly #log: RemoteLog
  readonly #options: StreamInputOptions
  readonly #splitter: LineSplitter | undefined
  readonly #producers: StreamProducers<unknown, void>

  constructor(log: RemoteLog, options: StreamInputOptions) {
    this.#log = log
    this.#options = options
    this.#splitter = options.input === 'lines' ? createSplitter(log, options) : undefined
    this.#producers = new StreamProducers(log, options.producer)
  }

  get report(): StreamReport {
    return { ...this.#log.totals, skippedChunks: this.#producers.skippedChunks }
  }

  get unterminatedBytes(): number {
    return this.#splitter?.unterminatedBytes ?? 0
  }

  async settled(): Promise<StreamReport> {
    await this.#log.settled()
    return this.report
  }

  write(chunk: unknown, encoding: BufferEncoding, callback: Callback): void {
    this.writev([{ chunk, encoding }], callback)
  }

  writev(chunks: readonly Item[], callback: Callback): void {
    this.#appendAll(this.#splitter?.write(chunks) ?? { lines: chunks }, callback)
  }

  flush(callback: Callback): void {
    this.#appendAll(this.#splitter?.end() ?? { lines: [] }, callback)
  }

  async finish(): Promise<void> {
    await this.#log.settled()
    if (this.#log.failure !== undefined) throw this.#log.failure
    await this.#producers.finish(this.#log.link.config.logger)
    await this.#log.close()
  }

  /** A failure is reported once the report is final and the ids are free. An abort does not wait. */
  destroy(error: Error | null, callback: Callback): void {
    const closed = this.#log.close()
    if (error?.name === 'AbortError') callback(error)
    else settle(closed, () => callback(error && (this.#log.failure ?? error)))
  }

  /** Calls back synchronously unless it has to wait for a producer or for room in the window. */
  #appendAll(items: { lines: readonly Item[]; error?: Lines['error'] }, callback: Callback, first = 0): void {
    let wait: Promise<void> | undefined
    let next = first
    try {
      while (next < items.lines.length && (wait = this.#tryAppend(items.lines[next]!)) === undefined) next++
    } catch (thrown) {
      callback(this.#log.numbered(thrown))
      return
    }
    if (wait === undefined) {
      callback(items.error)
      return
    }
    this.isWaiting = true
    settle(wait, error => {
      this.isWaiting = false
      if (error || this.#log.isClosed) callback(error ?? this.#log.failure ?? destroyedError())
      else this.#appendAll(items, callback, next)
    })
  }

  /** Returns what to wait for if the chunk cannot be appended yet. */
  #tryAppend({ chunk, line }: Item): Promise<void> | undefined {
    const room = this.#log.waitForRoom()
    if (room !== undefined) return room
    this.#log.line = line
    if (this.#producers.append(chunk, toBatch('writable()', chunk, this.#options)) === 'unloaded')
      return this.#producers.load() ?? Promise.resolve()
    this.#log.chunk++
    return undefined
  }
}

/** The log as one stream sees it. Pipelines the chunks to the owner, which holds the stream's producer leases. */
class RemoteLog implements ProducerLog<unknown, void>, EndingLog, LinkedStream {
  readonly link: Link
  readonly name: string
  readonly encoding: Encoding<never, unknown>
  totals: Omit<StreamReport, 'skippedChunks'> = { committedEntries: 0, firstIndex: undefined, lastIndex: undefined }
  /** The numbers of the chunk and the line that are being appended. */
  chunk = 1
  line: number | undefined
  /** The first error from the owner. */
  failure: Error | undefined
  readonly #id: number
  /** By leased id: the last sequence that is known to be stored. Null if there is none, undefined until it is loaded. */
  readonly #sequences = new Map<string, string | null | undefined>()
  /** Oldest first. These promises never reject. */
  readonly #unacknowledged = new Set<Promise<void>>()
  #unacknowledgedBytes = 0
  #onEnd: ((error: Error | undefined) => void) | undefined
  #closing: Promise<void> | undefined

  constructor(link: Link) {
    this.link = link
    this.name = link.config.directory
    this.encoding = link.config.encoding
    this.#id = link.newStream()
    link.streams.add(this)
  }

  get status() {
    return this.link.isClosing ? 'closing' : 'open'
  }

  get isClosed(): boolean {
    return this.#closing !== undefined
  }

  onEnd(listener: (error: Error | undefined) => void): () => void {
    this.#onEnd = listener
    return () => (this.#onEnd = undefined)
  }

  reconnected(): void {
    for (const [producer, expected] of this.#sequences) {
      const leased = this.link.calls.call({ op: 'lease', stream: this.#id, producer, expected }, { isFirst: true })
      leased.catch(error => this.#fail(error))
    }
  }

  interrupt(): void {
    this.link.calls.stopWaitingForSpace(this.#id)
    this.#onEnd?.(undefined)
  }

  encode(data: unknown): Uint8Array {
    return this.link.encode(data)
  }

  acceptBatch(entries: readonly EntryInput<unknown>[]): void {
    const encoded = entries.map(entry => ({ ...entry, data: this.encode(entry.data) }))
    this.acceptEncoded(encoded, {})
  }

  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], { producer }: AcceptBatchOptions): void {
    const { chunk, line } = this
    const bytes = entries.reduce((sum, { data }) => sum + data.length, 0)
    const count = (range: IndexRange) => {
      if (producer !== undefined) this.#sequences.set(producer.id, String(producer.sequence))
      if (range.count === 0) return
      const { committedEntries, firstIndex = Infinity, lastIndex = 0 } = this.totals
      this.totals = {
        committedEntries: committedEntries + range.count,
        firstIndex: Math.min(firstIndex, range.firstIndex),
        lastIndex: Math.max(lastIndex, range.lastIndex),
      }
    }
    const acknowledged: Promise<void> = this.link
      .append(entries, { producer }, { stream: this.#id, waits: true })
      .then(count, error => this.failure ?? this.#fail(this.numbered(error, { chunk, line })))
      .then(() => {
        this.#unacknowledged.delete(acknowledged)
        this.#unacknowledgedBytes -= bytes
      })
    this.#unacknowledged.add(acknowledged)
    this.#unacknowledgedBytes += bytes
  }

  leaseProducer(producer: string): ProducerLease {
    const stored = async (): Promise<ProducerState | undefined> => {
      if (this.isClosed) throw destroyedError()
      this.link.assertUsable()
      const request = { op: 'lease', stream: this.#id, producer } as const
      const state = await this.link.calls.call<(WireProducer & ProducerState) | undefined>(request)
      if (this.#sequences.get(producer) === undefined) this.#sequences.set(producer, state?.sequence ?? null)
      return state && { ...(state as ProducerState), sequence: BigInt(state.sequence) }
    }
    this.#sequences.set(producer, undefined)
    // The id is exclusive from now on, not only from the first chunk.
    stored().catch(error => this.#fail(error))
    return { stored, release: () => undefined }
  }

  /** Returns undefined if the window has room for a chunk. */
  waitForRoom(): Promise<void> | undefined {
    if (this.#unacknowledged.size < WINDOW.chunks && this.#unacknowledgedBytes < WINDOW.bytes) return undefined
    const [oldest] = this.#unacknowledged
    return oldest!.then(() => nextTurn())
  }

  async settled(): Promise<void> {
    await Promise.all(this.#unacknowledged)
  }

  /** Waits for the chunks that were sent, unless the log is full, and then releases the producer ids. Never rejects. */
  close(): Promise<void> {
    this.link.calls.stopWaitingForSpace(this.#id)
    this.#closing ??= this.settled().then(() => {
      this.link.streams.delete(this)
      return this.link.release(this.#id)
    })
    return this.#closing
  }

  /** The link's failure is shared with other callers and stays unchanged. */
  numbered(error: unknown, { chunk, line }: Pick<RemoteLog, 'chunk' | 'line'> = this): Error {
    if (error === this.link.failure) return error as Error
    return line === undefined ? withNumber(error, 'chunk', chunk) : withNumber(error, 'line', line)
  }

  #fail(error: Error): void {
    this.failure ??= error
    this.link.calls.cancel(this.#id, error)
    this.#onEnd?.(error)
  }
}
