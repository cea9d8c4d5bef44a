import { EventEmitter } from 'node:events'
import { encodeData } from '../../codec/encodings/encoding.js'
import type {
  AcceptBatchOptions,
  AcceptOptions,
  CursorOptions,
  LogBackend,
  LogCursor,
  LogEpoch,
  LogHistory,
  LogStatus,
} from '../../core/backend.js'
import { unsupported } from '../../core/capabilities.js'
import { EndListeners } from '../../core/end-listeners.js'
import { encodeHeaders, headersBytes } from '../../core/entry.js'
import type { WalError } from '../../core/errors.js'
import { logClosed } from '../../core/errors.js'
import { assertEntryFits, batchBytes, diskError, noSpace, writeFailed } from '../../core/limits.js'
import type { Encoding, Entry, EntryInput, IndexRange, SegmentInfo, WalEvents, WalStats } from '../../core/types.js'
import { EventPublisher } from '../../log/event-publisher.js'
import {
  assertCanTruncate,
  assertExpected,
  assertReadable,
  commitInProgress,
  truncatedAfter,
  unreachableIndex,
} from '../../log/reading/errors.js'
import { ReverseCursor } from '../../log/reading/reverse-cursor.js'
import { CommitStatistics } from '../../log/writing/statistics.js'
import { type Clock, systemClock } from '../../util/clock.js'
import { setImmediate } from '../../util/timers.js'
import { keptHead } from './kept-head.js'
import { type MemoryCursor, memoryCursor } from './memory-cursor.js'
import { MemoryEntries } from './memory-entries.js'
import { MEMORY_SUPPORT, type MemoryDisk, type MemoryLogOptions } from './memory-options.js'
import { memoryStats } from './memory-stats.js'
import { beginEpoch, MemoryStorage } from './memory-storage.js'
import { MemoryWaiters } from './memory-waiters.js'
import { readBack } from './read-back.js'

/** A log that keeps its entries in memory and honours contract.ts, with handles to hold commits back, pause and fail. */
export class MemoryLog<T, In = T> implements LogBackend<T, In>, LogHistory {
  readonly name = 'memory'
  readonly supports = MEMORY_SUPPORT
  readonly logId: string
  readonly events: EventEmitter<WalEvents>
  status: LogStatus = 'open'
  lastIndex: number
  committedIndex: number
  epochs: readonly LogEpoch[]
  /** How often each of these was called. */
  readonly calls = { accept: 0, acceptBatch: 0, settled: 0, drained: 0 }
  /** The largest number of bytes that were ever accepted and not committed. */
  maxPendingBytes = 0
  pendingBytes = 0
  readonly openCursors = new Set<MemoryCursor<T>>()
  readonly endListeners = new EndListeners(() => this.#failure)
  readonly takeBackListeners = new Set<(lastIndex: number) => void>()
  readonly #encoding: Encoding<In, T>
  readonly #limits: { highWaterMark: number; maxEntryBytes: number; maxBatchBytes: number }
  readonly #storage: MemoryStorage
  readonly #clock: Clock
  readonly #publisher: EventPublisher
  readonly #statistics = new CommitStatistics()
  readonly #release: () => Promise<void>
  readonly #entries: MemoryEntries
  #commitScheduled = false
  /** The mark was passed since `'drain'` was told. */
  #needsDrain = false
  /** An appendSync was refused for a commit under way, and nobody has waited for its end yet. */
  #wasInTheWay = false
  #disk: MemoryDisk = 'ok'
  #failure: WalError | undefined
  readonly #commits = new MemoryWaiters()
  readonly #drains = new MemoryWaiters()
  #closing: Promise<void> | undefined

  constructor(options: MemoryLogOptions<T, In>) {
    const { encoding, highWaterMark = 8 << 20, maxEntryBytes = 16 << 20, maxBatchBytes = 64 << 20 } = options
    const { storage = new MemoryStorage(), clock = systemClock, events, startIndex = 1, release } = options
    storage.acquire(encoding.name)
    this.#storage = storage
    this.#encoding = encoding
    this.#limits = { highWaterMark, maxEntryBytes, maxBatchBytes }
    this.#clock = clock
    this.events = events ?? new EventEmitter<WalEvents>().setMaxListeners(0)
    this.#publisher = new EventPublisher(this.events, this.name)
    this.#release = release ?? (async () => {})
    this.logId = storage.logId
    this.#entries = new MemoryEntries(storage.firstIndex ?? startIndex, storage.entries, storage.segmentStarts)
    this.lastIndex = this.committedIndex = this.#entries.lastIndex
    this.epochs = beginEpoch(storage.epochs, this.lastIndex + 1)
  }

  get firstIndex(): number {
    return this.#entries.firstIndex
  }

  get durableIndex(): number {
    return this.committedIndex
  }

  get writableNeedDrain(): boolean {
    return this.pendingBytes > this.#limits.highWaterMark
  }

  get failure(): WalError | undefined {
    return this.#failure
  }

  get isClosed(): boolean {
    return this.status === 'closed' || this.status === 'closing'
  }

  // ---- writing

  accept(data: In, options: AcceptOptions = {}): number {
    this.calls.accept++
    const { expectedLastIndex, ...stamps } = options
    this.#assertAccepting()
    const entry = { ...stamps, data: this.encode(data, options.headers) }
    return this.#admit([entry], expectedLastIndex === undefined ? {} : { expectedLastIndex }).lastIndex
  }

  acceptBatch(entries: readonly EntryInput<In>[], options: AcceptBatchOptions = {}): IndexRange {
    this.calls.acceptBatch++
    this.#assertAccepting()
    const encoded = Array.from(entries, entry => ({ ...entry, data: this.encode(entry.data, entry.headers) }))
    return this.#admit(encoded, options)
  }

  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options: AcceptBatchOptions = {}): IndexRange {
    return this.#admit(entries, options)
  }

  append(data: In, options?: AcceptOptions): Promise<number> {
    try {
      const index = this.accept(data, options)
      return this.#commits.wait(index, index)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  appendSync(data: In, options?: AcceptOptions): number {
    this.#assertAccepting()
    this.#wasInTheWay ||= this.#disk === 'held' && this.lastIndex > this.committedIndex
    if (this.#wasInTheWay) throw commitInProgress(this.name)
    const index = this.accept(data, options)
    if (this.#disk === 'broken') throw this.fail(diskError())
    if (this.#disk === 'full') this.#cut(index - 1)
    if (this.#disk === 'full') throw this.pause()
    this.commit()
    return index
  }

  appendBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): Promise<IndexRange> {
    try {
      const range = this.acceptBatch(entries, options)
      return range.count === 0 ? Promise.resolve(range) : this.#commits.wait(range.lastIndex, range)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  encode(data: In, headers?: AcceptOptions['headers']): Uint8Array {
    const encoded = new Uint8Array(encodeData(this.#encoding, data))
    assertEntryFits(encoded.length + headersBytes(encodeHeaders(headers)), this.#limits.maxEntryBytes)
    return encoded
  }

  drained(): Promise<void> {
    this.calls.drained++
    if (this.#failure) return Promise.reject(this.#failure)
    if (this.isClosed) return Promise.reject(logClosed(this.name))
    const upTo = this.#wasInTheWay ? this.lastIndex : this.committedIndex
    this.#wasInTheWay = false
    return this.#isDrained() ? this.committed(upTo) : this.#drains.wait(1, undefined)
  }

  settled(): Promise<void> {
    this.calls.settled++
    return this.committed(this.lastIndex)
  }

  async sync(): Promise<void> {
    if (this.#failure) throw this.#failure
    if (this.status === 'closed') throw logClosed(this.name)
    await this.committed(this.lastIndex)
  }

  #admit(entries: readonly EntryInput<Uint8Array>[], options: AcceptBatchOptions): IndexRange {
    this.#assertAccepting()
    const { expectedLastIndex, transactionId } = options
    if (expectedLastIndex !== undefined) assertExpected(expectedLastIndex, this.lastIndex)
    const bytes = batchBytes(entries, this.#limits.maxBatchBytes)
    const firstIndex = this.lastIndex + 1
    this.lastIndex = this.#entries.add(entries, { now: this.#clock.now(), transactionId })
    this.pendingBytes += bytes
    this.maxPendingBytes = Math.max(this.maxPendingBytes, this.pendingBytes)
    this.#needsDrain ||= this.writableNeedDrain
    if (entries.length > 0) this.#scheduleCommit()
    return { firstIndex, lastIndex: this.lastIndex, count: entries.length }
  }

  #assertAccepting(): void {
    if (this.#failure) throw this.#failure
    if (this.status === 'paused') throw noSpace(this.name, this.lastIndex - this.committedIndex)
    if (this.status !== 'open') throw logClosed(this.name)
  }

  #isDrained(): boolean {
    return this.status !== 'paused' && this.pendingBytes <= this.#limits.highWaterMark / 2
  }

  // ---- committing

  #scheduleCommit(): void {
    if (this.#commitScheduled) return
    this.#commitScheduled = true
    setImmediate(async () => {
      // Behind an await: then what a commit announces comes after the promises it settles.
      await undefined
      this.#commitScheduled = false
      if (this.status === 'open') this.#tryCommit()
    })
  }

  #tryCommit(): void {
    if (this.#disk === 'held' || this.lastIndex === this.committedIndex) return
    if (this.#disk === 'full') this.pause()
    else if (this.#disk === 'broken') this.fail(diskError())
    else this.commit()
  }

  /** What the disk does from now on. */
  setDisk(disk: MemoryDisk): void {
    this.#disk = disk
    if (disk !== 'held') this.#scheduleCommit()
  }

  /** Commits what was accepted, up to `index`. */
  commit(index = this.lastIndex): void {
    if (index <= this.committedIndex) return
    const firstIndex = this.committedIndex + 1
    const bytes = this.#entries.bytesOf(firstIndex, index)
    this.committedIndex = index
    this.pendingBytes -= bytes
    this.#statistics.committed(index - firstIndex + 1, bytes, 0)
    this.#settleWaiters()
    this.#wakeCursors()
    this.#publisher.publishEvent('commit', { firstIndex, lastIndex: index, bytes, durationMs: 0 })
  }

  pause(): WalError {
    this.status = 'paused'
    const error = noSpace(this.name, this.lastIndex - this.committedIndex)
    this.#publisher.publishEvent('pause', { error, attempt: 0 })
    return error
  }

  async resume(): Promise<void> {
    this.#assertOpen()
    if (this.#failure) throw this.#failure
    if (this.status !== 'paused') return
    if (this.#disk === 'full') throw this.pause()
    this.status = 'open'
    this.#publisher.publishEvent('resume')
    this.#scheduleCommit()
    this.#settleWaiters()
  }

  fail(cause: Error): WalError {
    this.#failure = writeFailed(this.name, cause)
    this.status = 'failed'
    this.#cut(this.committedIndex)
    this.#rejectAll(this.#failure)
    this.#end()
    this.#publisher.publishEvent('fail', { error: this.#failure })
    return this.#failure
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    const { status } = this
    this.#commits.rejectAbove(this.lastIndex, () => logClosed(this.name))
    if (status === 'paused') {
      // What a paused log holds is not kept: those who wait are told.
      this.#rejectAll(noSpace(this.name, this.lastIndex - this.committedIndex))
      this.#cut(this.committedIndex)
    }
    this.status = 'closing'
    this.#drains.rejectAbove(0, () => logClosed(this.name))
    if (status !== 'failed') this.#end()
    await new Promise(resolve => setImmediate(resolve))
    if (status !== 'failed') this.commit()
    await this.#release()
    this.status = 'closed'
    this.#storage.keep(this.#entries, this.epochs)
    this.#wakeCursors()
    this.#publisher.publishEvent('close')
  }

  // ---- cutting

  async truncateAfter(index: number): Promise<void> {
    this.#assertAccepting()
    const { firstIndex, lastIndex } = this
    assertCanTruncate('truncateAfter', index, this, index <= lastIndex && index >= firstIndex - 1)
    if (index < lastIndex) this.#takeBack(index, 'after')
    await this.committed(index)
  }

  async truncateBefore(index: number): Promise<void> {
    if (this.status !== 'paused') this.#assertAccepting()
    assertCanTruncate('truncateBefore', index, this, index <= this.lastIndex + 1)
    if (index <= this.firstIndex) return
    // Room was made, or so it seems: one more try.
    if (this.status === 'paused' && this.#disk !== 'full') await this.resume()
    await this.committed(index - 1)
    const before = this.segmentInfos()
    this.#entries.cutBefore(index)
    this.#tellRemoved(before)
    this.#publisher.publishEvent('truncate', { firstIndex: index, lastIndex: this.lastIndex, side: 'before' })
  }

  async reset(nextIndex: number): Promise<void> {
    this.#assertAccepting()
    assertCanTruncate('reset', nextIndex, this, nextIndex >= 1)
    this.#takeBack(nextIndex - 1, 'reset')
  }

  #tellRemoved(before: readonly SegmentInfo[]): void {
    const kept = this.#entries.segmentStarts
    for (const segment of before)
      if (!kept.includes(segment.firstIndex)) this.#publisher.publishEvent('remove', { segment, reason: 'truncate' })
  }

  #takeBack(lastIndex: number, side: 'after' | 'reset'): void {
    const kept = side === 'reset' ? 0 : lastIndex
    const upTo = this.lastIndex
    const before = this.segmentInfos()
    this.#cut(Math.max(kept, this.firstIndex - 1))
    if (side === 'reset') this.#entries.reset(lastIndex + 1)
    this.lastIndex = lastIndex
    this.committedIndex = side === 'reset' ? lastIndex : Math.min(this.committedIndex, lastIndex)
    this.epochs = beginEpoch(this.epochs, lastIndex + 1)
    this.#tellRemoved(before)
    this.#commits.rejectAbove(kept, index => truncatedAfter(index, lastIndex), upTo)
    for (const cursor of [...this.openCursors]) cursor.truncated(lastIndex, kept)
    for (const listener of [...this.takeBackListeners]) listener(kept)
    this.#publisher.publishEvent('truncate', { firstIndex: this.firstIndex, lastIndex, side })
    this.#settleWaiters()
  }

  #cut(index: number): void {
    this.pendingBytes -= this.#entries.bytesOf(Math.max(index, this.committedIndex) + 1, this.lastIndex)
    this.#entries.cutAfter(index)
    this.lastIndex = index
  }

  // ---- segments

  async rotate(): Promise<SegmentInfo | undefined> {
    this.#assertAccepting()
    if (!this.#entries.startSegment()) return undefined
    const place = this.#entries.segmentStarts.length - 2
    await this.committed(this.lastIndex)
    this.#statistics.rotated()
    const [sealed, opened] = this.segmentInfos().slice(place, place + 2)
    this.#publisher.publishEvent('rotate', { sealed: sealed!, opened: opened! })
    return sealed
  }

  backup(): never {
    throw unsupported(this, 'backup')
  }

  segmentInfos(): SegmentInfo[] {
    return this.#entries.segmentInfos(this.committedIndex)
  }

  stats(): Omit<WalStats, 'openTransactions' | 'consumers'> {
    return memoryStats(this, this.#statistics, this.#entries)
  }

  // ---- waiting

  committed(index: number): Promise<void> {
    if (index <= this.committedIndex) return Promise.resolve()
    if (this.#failure) return Promise.reject(this.#failure)
    const isOver = this.status === 'closed' || (index > this.lastIndex && this.isClosed)
    if (isOver || !Number.isSafeInteger(index)) return Promise.reject(unreachableIndex(index, this))
    return this.#commits.wait(index, undefined)
  }

  durable(index: number): Promise<void> {
    return index > this.lastIndex ? Promise.reject(unreachableIndex(index, this)) : this.committed(index)
  }

  onEnd(listener: (error: WalError | undefined) => void): () => void {
    return this.endListeners.add(listener)
  }

  onTakeBack(listener: (lastIndex: number) => void): () => void {
    this.takeBackListeners.add(listener)
    return () => this.takeBackListeners.delete(listener)
  }

  #end(): void {
    this.endListeners.tell()
    this.#wakeCursors()
  }

  #settleWaiters(): void {
    this.#commits.settle(this.committedIndex)
    if (!this.#isDrained()) return
    this.#drains.settle(1)
    if (this.#needsDrain) this.#publisher.publishEvent('drain')
    this.#needsDrain = false
  }

  #rejectAll(error: WalError): void {
    this.#commits.rejectAbove(0, () => error)
    this.#drains.rejectAbove(0, () => error)
  }

  // ---- reading

  cursor(options: CursorOptions<T> = { live: false }): LogCursor<T> {
    this.#assertOpen()
    return options.reverse ? new ReverseCursor(this, options) : memoryCursor(this, options)
  }

  async get(index: number): Promise<Entry<T>> {
    return this.getSync(index)
  }

  getSync(index: number): Entry<T> {
    assertReadable(index, this)
    return this.read(index, index)[0]!
  }

  #assertOpen(): void {
    if (this.isClosed) throw logClosed(this.name)
  }

  /** All entries, committed or not, as they read back. */
  entries(): Entry<T>[] {
    return this.read(this.firstIndex, this.lastIndex)
  }

  /** The entries of a range that `filterMetadata` lets through, decoded, each with memory of its own. */
  read(from: number, to: number, filterMetadata?: CursorOptions<T>['filterMetadata']): Entry<T>[] {
    const encoding = this.#encoding as Encoding<never, T>
    const wanted = this.#entries.slice(from, to).filter(kept => filterMetadata?.(keptHead(kept)) ?? true)
    return wanted.map(kept => readBack(kept, encoding))
  }

  readonly endsBatch = (index: number): boolean => this.#entries.endsBatch(index)

  sizeOf(index: number): number {
    return this.#entries.bytesOf(index, index)
  }

  indexAtTime(timestamp: number, upTo: number): number {
    return this.#entries.indexAtTime(timestamp, upTo)
  }

  #wakeCursors(): void {
    for (const cursor of this.openCursors) cursor.wake()
  }
}
