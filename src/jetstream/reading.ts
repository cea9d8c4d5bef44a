import type { EventEmitter } from 'node:events'
import { decodeData } from '../codec/encodings/encoding.js'
import { logSeed } from '../codec/record/checksum.js'
import type { CursorOptions, LogCursor, LogStatus, LogSupport } from '../core/backend.js'
import { unsupported } from '../core/capabilities.js'
import type { WalError } from '../core/errors.js'
import { logClosed } from '../core/errors.js'
import type { Encoding, Entry, Logger, SegmentInfo, WalEvents } from '../core/types.js'
import { EventPublisher } from '../log/event-publisher.js'
import { assertReadable } from '../log/reading/errors.js'
import type { IndexedCursor } from '../log/reading/indexed-cursor.js'
import { ownCopy } from '../log/reading/own-data.js'
import { ReverseCursor } from '../log/reading/reverse-cursor.js'
import type { StreamApi } from './api.js'
import type { ControlState } from './control.js'
import { findTime } from './find-time.js'
import type { Frame } from './frame.js'
import { Frames } from './frames.js'
import { type CursorHost, frameCursor } from './jetstream-cursor.js'
import type { LogNames } from './subjects.js'

export interface ReadingConfig {
  names: LogNames
  api: StreamApi
  events: EventEmitter<WalEvents>
  supports: LogSupport
  logger: Logger
  /** Where the log stands when it is opened. */
  control: ControlState
  /** The user's word that what is acknowledged is on stable storage. */
  isDurable: boolean
  sleep: (ms: number) => Promise<unknown>
  /** Of the network's time, which goes on whatever a test does to the log's. */
  monotonic: () => number
}

/** The reading half of a log in a stream, of its writer and of its followers. */
export abstract class JetStreamReading<T> implements CursorHost<T> {
  readonly name: string
  readonly supports: LogSupport
  readonly logId: string
  readonly events: EventEmitter<WalEvents>
  readonly frames: Frames
  readonly openCursors = new Set<IndexedCursor<T>>()
  status: LogStatus = 'open'
  control: ControlState
  firstIndex: number
  committedIndex: number
  failure: WalError | undefined
  /** Messages that one replica did not give and another did. */
  protected healed = 0
  protected readonly publisher: EventPublisher
  readonly encoding: Encoding<never, T>
  readonly #isDurable: boolean
  readonly #endListeners = new Set<(error: WalError | undefined) => void>()

  constructor(
    config: ReadingConfig,
    encoding: Encoding<never, T>,
    limits: { readCacheBytes: number; deadlineMs: number },
  ) {
    const { names, api, events, supports, control, isDurable, sleep, monotonic } = config
    this.name = names.name
    this.supports = supports
    this.events = events
    this.encoding = encoding
    this.#isDurable = isDurable
    this.control = control
    this.logId = control.logId
    this.firstIndex = control.firstIndex
    this.committedIndex = control.next - 1
    this.publisher = new EventPublisher(events, this.name, config.logger)
    this.frames = new Frames({
      ...{
        api,
        view: this,
        logSeed: logSeed(control.logId),
        cacheBytes: limits.readCacheBytes,
        deadlineMs: limits.deadlineMs,
        sleep,
        monotonic,
      },
      lookAgain: () => this.lookAgain(),
      onHealed: healed => {
        this.healed++
        this.publisher.publishEvent('fallbackRead', healed)
      },
    })
  }

  abstract readonly tip: number
  abstract readonly lastIndex: number
  /** Asks the stream whether somebody else has changed what the log is. Never rejects. */
  abstract lookAgain(): Promise<void>

  get durableIndex(): number {
    return this.#isDurable ? this.committedIndex : Math.min(this.firstIndex - 1, this.committedIndex)
  }

  /** Checkpoints, `'finish'` and closing go by what a majority has, where nobody says that it is on stable storage. */
  get settledIndex(): number {
    return this.committedIndex
  }

  get isClosed(): boolean {
    return this.status === 'closed' || this.status === 'closing'
  }

  cursor(options: CursorOptions<T> = { live: false }): LogCursor<T> {
    if (this.isClosed) throw logClosed(this.name)
    return options.reverse ? new ReverseCursor(this as never, options) : frameCursor(this, options)
  }

  async get(index: number): Promise<Entry<T>> {
    assertReadable(index, this)
    const frame = await this.frames.holding(index)
    assertReadable(index, this)
    return this.#own(frame, index)
  }

  /** What was read or written last is in memory. */
  getSync(index: number): Entry<T> {
    assertReadable(index, this)
    const frame = this.frames.cache.holding(index)
    if (frame === undefined) throw unsupported(this, 'getSync', `Entry ${index} is not in memory: await get(${index}).`)
    return this.#own(frame, index)
  }

  #own(frame: Frame, index: number): Entry<T> {
    const stored = frame.entry(index)
    stored.data = ownCopy(stored.data)
    return this.decode(stored)
  }

  decode(entry: Entry<Buffer>): Entry<T> {
    const decoded = entry as unknown as Entry<T>
    decoded.data = decodeData(this.encoding, entry.data, entry.index, entry)
    return decoded
  }

  indexAtTime(timestamp: number, upTo: number): Promise<number> {
    return findTime(this, timestamp, upTo)
  }

  segmentInfos(): SegmentInfo[] {
    return []
  }

  onEnd(listener: (error: WalError | undefined) => void): () => void {
    if (this.status === 'failed' || this.isClosed) queueMicrotask(() => listener(this.failure))
    else this.#endListeners.add(listener)
    return () => this.#endListeners.delete(listener)
  }

  protected tellEnd(error: WalError | undefined): void {
    for (const listener of this.#endListeners) listener(error)
    this.#endListeners.clear()
    this.wakeCursors()
  }

  protected wakeCursors(): void {
    for (const cursor of this.openCursors) cursor.wake()
  }
}
