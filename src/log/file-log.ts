import type { EventEmitter } from 'node:events'
import type { SparseIndex } from '../codec/metadata/segment-index.js'
import type {
  AcceptBatchOptions,
  AcceptOptions,
  BackupOptions,
  CursorOptions,
  LogBackend,
  LogCursor,
  LogStatus,
  LogSupport,
  RetentionHold,
} from '../core/backend.js'
import { SUPPORTS_ALL } from '../core/capabilities.js'
import { EndListeners } from '../core/end-listeners.js'
import type { WalError } from '../core/errors.js'
import { logClosed } from '../core/errors.js'
import { loggerOf, type ResolvedOptions } from '../core/options.js'
import type { Sizes } from '../core/tuning.js'
import type {
  BackupReport,
  Encoding,
  Entry,
  EntryInput,
  EntryOptions,
  IndexRange,
  Logger,
  SegmentInfo,
  WalEvents,
  WalStats,
} from '../core/types.js'
import { isNoSpace } from '../file-system/errno.js'
import { ioError } from '../file-system/io-error.js'
import type { FileSystem } from '../file-system/types.js'
import type { Segment } from '../segments/model/segment.js'
import type { SegmentStore } from '../segments/writing/segment-store.js'
import type { Clock } from '../util/clock.js'
import { Backups } from './backups.js'
import { EventPublisher } from './event-publisher.js'
import { IndexWriter } from './index-writer.js'
import { DecodedReads } from './reading/decoded-reads.js'
import { unreachableIndex } from './reading/errors.js'
import { type ReadableState, ReadSide } from './reading/read-side.js'
import { ReverseCursor } from './reading/reverse-cursor.js'
import { startOf } from './reading/seek.js'
import { RetentionManager } from './retention-manager.js'
import { startRotation } from './rotation.js'
import { openAges } from './segment-age.js'
import { AheadWaits } from './writing/ahead-waits.js'
import type { PendingCommit } from './writing/pending-commit.js'
import { type TakeBack, WriteSide } from './writing/write-side.js'

export interface FileLogConfig<In, Out> {
  fs: FileSystem
  clock: Clock
  store: SegmentStore
  options: ResolvedOptions<In, Out>
  tuning: Pick<Sizes, 'commitMaxBytes'>
  /** The opening has sealed the segment before the active one, because the log had not been closed. */
  sealedByOpening?: boolean
  /** Id of the newest segment in the inventory; 0 for none. */
  listedUpTo?: number
  /** Frees what the opening took beside the files: the lock. */
  release: () => Promise<void>
  /** Where the log's events are emitted. */
  events: EventEmitter<WalEvents>
}

/** A log in a directory of this machine. */
export class FileLog<In, Out> implements LogBackend<Out, In>, ReadableState {
  readonly name: string
  readonly directory: string
  readonly supports: LogSupport
  readonly events: EventEmitter<WalEvents>
  readonly publisher: EventPublisher
  readonly #store: SegmentStore
  readonly #writing: WriteSide<In>
  readonly #side: ReadSide
  readonly #ahead: AheadWaits
  readonly #reads: DecodedReads<Out>
  readonly #endListeners = new EndListeners(() => this.failure)
  readonly #takeBackListeners = new Set<(lastIndex: number) => void>()
  readonly #syncIsLax: boolean
  readonly #logger: Logger
  readonly #release: () => Promise<void>
  readonly #stopRotation: () => void
  readonly #retention: RetentionManager
  readonly #backups: Backups
  readonly #indexes: IndexWriter
  #ended = false
  #closing: Promise<void> | undefined

  constructor(config: FileLogConfig<In, Out>) {
    const { fs, clock, store, options, tuning, release, events, sealedByOpening = false, listedUpTo = 0 } = config
    this.name = this.directory = store.directory
    this.events = events
    this.#store = store
    this.supports = { ...SUPPORTS_ALL, appendSync: store.canBlock }
    this.#release = release
    this.#logger = options.logger
    this.#syncIsLax = options.sync.kind === 'never'
    this.publisher = new EventPublisher(events, store.directory, loggerOf(options))
    this.#side = new ReadSide(fs, this, options.readCacheBytes)
    this.#reads = new DecodedReads(this.#side, options.encoding as Encoding<never, Out>)
    const ages = openAges({ fs, clock, store, options, publisher: this.publisher, sealedByOpening })
    this.#writing = new WriteSide<In>({
      store,
      clock,
      publisher: this.publisher,
      encoding: options.encoding,
      options: options as ResolvedOptions<never, unknown>,
      tuning,
      onCommitted: (commit, start) => this.#committed(commit, start),
      onSealed: sealed => {
        this.#indexes.sealed(sealed)
        this.#retention.sealed(sealed)
      },
      onChange: () => this.#changed(),
    })
    this.#ahead = new AheadWaits({
      log: this,
      pendingCommitOf: index => this.#writing.pendingCommitOf(index),
      onceChanged: callback => this.#side.onceChanged(callback),
    })
    this.#retention = new RetentionManager(options.retention, {
      ...{ clock, ages, logger: options.logger, directory: store.directory },
      segments: () => store.segments,
      remove: choose => this.#retire(choose),
      freeBytes: async () => fs.freeBytes?.(store.directory),
      publishEvent: held => this.publisher.publishEvent('held', held),
    })
    this.#indexes = new IndexWriter({ fs, store, tables: this.#side.tables, logger: options.logger, listedUpTo })
    const pin = () => this.#retention.pin(this.firstIndex)
    this.#backups = new Backups({ fs, clock, writing: this.#writing, pin })
    this.#stopRotation = startRotation(options.rotation, {
      clock,
      events,
      active: () => store.active,
      ages,
      rotate: () => this.rotate(),
    })
  }

  // ---- where the log stands

  get format() {
    return this.#store.format
  }

  get segments(): readonly Segment[] {
    return this.#store.segments
  }

  get firstIndex(): number {
    return this.#writing.firstIndex
  }

  get lastIndex(): number {
    return this.#writing.lastIndex
  }

  get committedIndex(): number {
    return this.#writing.committedIndex
  }

  get durableIndex(): number {
    return this.#writing.durableIndex
  }

  get status(): LogStatus {
    return this.#writing.status
  }

  get failure(): WalError | undefined {
    return this.#writing.failure
  }

  /** Cursors go by this: while the log is closing they still hand out what its last commits bring. */
  get isClosed(): boolean {
    return this.status === 'closed'
  }

  get writableNeedDrain(): boolean {
    return this.#writing.backlog.isAboveMark
  }

  // ---- writing

  encode(data: In, headers?: EntryOptions['headers']): Uint8Array {
    return this.#writing.encode(data, headers)
  }

  accept(data: In, options?: AcceptOptions): number {
    return this.#writing.accept(data, options)
  }

  append(data: In, options?: AcceptOptions): Promise<number> {
    return this.#writing.append(data, options)
  }

  appendSync(data: In, options?: AcceptOptions): number {
    return this.#writing.appendSync(data, options)
  }

  acceptBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): IndexRange {
    return this.#writing.acceptBatch(entries, options)
  }

  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options?: AcceptBatchOptions): IndexRange {
    return this.#writing.acceptEncoded(entries, options)
  }

  appendBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): Promise<IndexRange> {
    return this.#writing.appendBatch(entries, options)
  }

  // ---- waiting

  committed(index: number): Promise<void> {
    if (index <= this.committedIndex) return Promise.resolve()
    const commit = this.#writing.pendingCommitOf(index)
    return commit === undefined ? this.#ahead.wait(index) : commit.done(index)
  }

  /** As `committed`, of an entry that was accepted, and by a promise of its own: one that many share tells all of them of a cut above some. */
  async acknowledged(index: number): Promise<void> {
    if (index <= this.committedIndex) return
    await (this.#writing.pendingCommitOf(index)?.wait(index) ?? this.committed(index))
  }

  async durable(index: number): Promise<void> {
    if (index <= this.durableIndex) return
    if (index > this.lastIndex) throw unreachableIndex(index, this)
    await this.acknowledged(index)
    if (index > this.durableIndex) await this.#writing.syncWritten()
  }

  drained(): Promise<void> {
    return this.#writing.drained()
  }

  async settled(): Promise<void> {
    await (this.#syncIsLax ? this.#writing.between(() => Promise.resolve()) : this.sync())
  }

  sync(): Promise<void> {
    return this.#writing.sync()
  }

  onEnd(listener: (error: WalError | undefined) => void): () => void {
    return this.#endListeners.add(listener)
  }

  onTakeBack(listener: (lastIndex: number) => void): () => void {
    this.#takeBackListeners.add(listener)
    return () => this.#takeBackListeners.delete(listener)
  }

  // ---- reading

  async get(index: number): Promise<Entry<Out>> {
    this.#assertOpen()
    return this.#reads.get(index)
  }

  async getAll(indexes: readonly number[]): Promise<Entry<Out>[]> {
    this.#assertOpen()
    return this.#reads.getAll(indexes)
  }

  getSync(index: number): Entry<Out> {
    this.#assertOpen()
    return this.#reads.getSync(index)
  }

  #assertOpen(): void {
    if (this.status === 'closed' || this.status === 'closing') throw logClosed(this.directory)
  }

  cursor(options: CursorOptions<Out> = { live: false }): LogCursor<Out> {
    this.#assertOpen()
    if (options.reverse) return new ReverseCursor(this, options)
    return this.#reads.cursor(options, startOf(options.from ?? 'start', this))
  }

  // ---- the log as a whole

  segmentInfos(): SegmentInfo[] {
    return this.#store.segments.map(segment => segment.info())
  }

  stats(): Omit<WalStats, 'openTransactions' | 'consumers'> {
    return { ...this.#writing.stats(), cursors: this.#reads.cursors.size, ...this.#retention.stats() }
  }

  async rotate(): Promise<SegmentInfo | undefined> {
    return (await this.#writing.rotate())?.info()
  }

  truncateBefore(index: number): Promise<void> {
    return this.#writing.truncateBefore(index, removed => {
      this.#removed(removed)
      this.publisher.publishEvent('truncate', {
        firstIndex: this.firstIndex,
        lastIndex: this.lastIndex,
        side: 'before',
      })
    })
  }

  readonly holdRetention = (hold: RetentionHold): (() => void) => this.#retention.hold(hold)
  readonly heldBytes = (name: string, heldFrom: number) => this.#retention.heldBytes(name, heldFrom)

  /** Removes the oldest segments up to the one chosen. */
  #retire(choose: () => Segment | undefined): Promise<boolean> {
    return this.#writing.retire(choose, removed => this.#removed(removed, 'retention'))
  }

  truncateAfter(index: number): Promise<void> {
    return this.#writing.truncateAfter(index, this.#takeBack('after'))
  }

  reset(nextIndex: number): Promise<void> {
    return this.#writing.reset(nextIndex, this.#takeBack('reset'))
  }

  #takeBack(side: 'after' | 'reset'): TakeBack {
    return {
      termOf: kept => this.#side.termOf(kept, this.#writing.pendingCommitOf(kept)),
      onPlanned: (lastIndex, kept) => {
        for (const cursor of [...this.#reads.cursors]) cursor.truncated(lastIndex, kept)
        for (const listener of [...this.#takeBackListeners]) listener(kept)
      },
      onDone: (removed, lastIndex) => {
        this.#side.tailCache.clear()
        this.#removed(removed)
        for (const cursor of this.#reads.cursors) cursor.invalidate()
        this.publisher.publishEvent('truncate', { firstIndex: this.#store.firstIndex, lastIndex, side })
      },
    }
  }

  #removed(segments: readonly Segment[], reason: 'retention' | 'truncate' = 'truncate'): void {
    this.#side.evict(segments)
    for (const segment of segments) this.publisher.publishEvent('remove', { segment: segment.info(), reason })
    this.#side.changed()
  }

  backup(directory: string, options?: BackupOptions): Promise<BackupReport> {
    return this.#backups.write(directory, options)
  }

  resume(): Promise<void> {
    return this.#writing.resume()
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  /**
   * First whatever would begin something by itself ends: rotations, retention, then copies under way. The writing half commits what was
   * accepted and closes the files it writes (see the committer's `close`). Readers of a log that failed get its error. Files that are
   * read go next, and the lock last, behind the checkpoints of consumers: whoever gets the lock finds a log that nobody touches any
   * more. Each step is done whatever became of the one before.
   */
  async #close(): Promise<void> {
    this.#stopRotation()
    this.#retention.stop()
    this.#backups.stop()
    try {
      await this.#writing.close()
    } finally {
      for (const cursor of [...this.#reads.cursors]) if (this.failure !== undefined) cursor.close(this.failure)
      this.#end()
      await this.#letGo()
    }
  }

  /** One after the other, also where one cannot be let go of. After a failure everybody knows what is wrong with the disk. */
  async #letGo(): Promise<void> {
    let first: unknown
    const steps = [
      () => this.#side.close(),
      () => this.#backups.close(),
      () => this.#indexes.close(),
      () => this.#retention.close(),
      () => this.#release(),
    ]
    for (const step of steps) {
      try {
        await step()
      } catch (error) {
        if (this.failure === undefined && !isNoSpace(error)) first ??= ioError('closing', this.directory, error)
        else
          this.#logger.warn({ directory: this.directory, error }, 'closing the log did not leave everything in order')
      }
    }
    this.publisher.publishEvent('close')
    if (first !== undefined) throw first
  }

  onRead(segment: Segment, places: SparseIndex): void {
    if (this.status === 'open') this.#indexes.add(segment, places)
  }

  // ---- what follows from a commit

  #committed(commit: PendingCommit, start: number): void {
    const { active } = this.#store
    const { tables } = this.#side
    if (commit.firstIndex === active.firstIndex) this.#beginTable(active)
    tables.grow(active, commit, start - commit.start)
    this.#side.cacheCommit(commit, start, active.end.offset - start)
  }

  /** A segment's offset table grows with it from its first commit; that of the one before may be dropped from now on. */
  #beginTable(active: Segment): void {
    this.#side.tables.begin(active)
    const before = this.#store.segments.at(-2)
    if (before !== undefined) this.#side.tables.sealed(before)
  }

  #changed(): void {
    if (this.status === 'failed' || this.status === 'closing') this.#end()
    this.#side.changed()
  }

  #end(): void {
    if (this.#ended) return
    this.#ended = true
    this.#retention.stop()
    this.#endListeners.tell()
  }
}
