import type { EventEmitter } from 'node:events'
import type { WalError } from './errors.js'
import type {
  BackupReport,
  Chunk,
  Entry,
  EntryInput,
  EntryMetadata,
  EntryOptions,
  From,
  IndexRange,
  Progress,
  SegmentInfo,
  WalEvents,
  WalReader,
  WalStats,
} from './types.js'

/**
 * What the adapters (streams, consumers, transactions, rxjs) need of a log. It is all they may know: a log that keeps its
 * entries elsewhere and honours this contract gets the same streams, consumers and test suite.
 *
 * Unless said otherwise a method may be called at any time, in any status, any number of times concurrently, and every
 * rejection is a WalError; data of a type the encoding does not take are a TypeError.
 */
export type LogStatus = WalReader<unknown>['status']

export interface LogReader<T> {
  /** What messages call it, behind "the log in": a directory, or where else its entries are kept. */
  readonly name: string
  readonly firstIndex: number
  /** Last index given out. */
  readonly lastIndex: number
  /** Last index whose commit did what the `sync` policy asks; no reader sees beyond it. */
  readonly committedIndex: number
  /** Last index known to be on stable storage. */
  readonly durableIndex: number
  /**
   * Where what a log acknowledges counts as kept though nobody knows it to be on stable storage: the last such index, by which checkpoints
   * and the ends of streams go. Default: `durableIndex`.
   */
  readonly settledIndex?: number
  readonly status: LogStatus
  readonly events: EventEmitter<WalEvents>
  /** Resolves once `committedIndex >= index`; one shared promise for all waiters of one commit. */
  committed(index: number): Promise<void>
  /** Resolves once `durableIndex >= index`; starts a sync where the policy would not. */
  durable(index: number): Promise<void>
  /**
   * Opens a cursor. `from` is resolved at the call: an index out of range throws here (WAL_INDEX_OUT_OF_RANGE,
   * WAL_TRUNCATED), as does a closed log (WAL_CLOSED).
   */
  cursor(options?: CursorOptions<T>): LogCursor<T>
  /** Calls back once when the log leaves service: with its failure, or with undefined when it was closed. Returns a function that unsubscribes. */
  onEnd(listener: (error: WalError | undefined) => void): () => void
  /** Lets a named reader keep retention from what it has yet to read. Absent where nothing is removed by itself. */
  readonly holdRetention?: (hold: RetentionHold) => () => void
  /**
   * Bytes that are there only because this named reader, from `heldFrom` on, has yet to read them; undefined, as without the call, where
   * nothing is removed by itself.
   */
  readonly heldBytes?: (name: string, heldFrom: number) => number | undefined
}

/** A reader that retention waits for. */
export interface RetentionHold {
  /** The consumer's, by which the options may leave it out. */
  readonly name?: string
  /** True: it is waited for whatever the options say of consumers. */
  readonly always?: boolean
  /** The first index it has yet to read; undefined: it needs nothing. Asked at every decision, so it must be cheap. */
  heldFrom(): number | undefined
  /** Told whenever more is kept for it than before, and before it is overtaken: once `heldBytes` is above `maxHeldBytes`. */
  onHeld?(held: { heldBytes: number; maxHeldBytes: number }): void
}

/** Part of a log's history: a new one begins with every truncation at the end, reset, and opening after a crash. */
export interface LogEpoch {
  readonly counter: number
  /** 16 hex digits, random: two histories with the same counter are told apart by it. */
  readonly id: string
  /** First index written in this epoch. */
  readonly startIndex: number
}

/** What tells the places in a log's history apart. */
export interface LogHistory {
  /** 32 hex digits, random: tells this log from every other one. */
  readonly logId: string
  /**
   * The epochs that are known, oldest first; a list that is replaced, never changed. An entry belongs to the last one that does not
   * start above it. A new epoch is listed before an entry of it is committed.
   */
  readonly epochs: readonly LogEpoch[]
}

/**
 * A place in a log's history: behind the entry `index` as it was written in that epoch. An index alone would not do: after a
 * truncation other entries may carry it.
 */
export interface Position {
  readonly index: number
  readonly epochCounter: number
  /** 16 hex digits. */
  readonly epochId: string
}

/** How far a consumer has come. */
export interface ConsumerPosition {
  readonly name: string
  /** Of the last entry processed. */
  readonly index: number
  /** What it has read is not, or no longer, part of the log: the position is of no use. */
  readonly loss?: WalError
}

/** What a checkpoint store has under a name. */
export type StoredCheckpoint =
  | { kind: 'missing' }
  | { kind: 'ok'; logId: string; position: Position }
  /** It cannot be used; the error says why. */
  | { kind: 'unusable'; error: WalError }

/** Where the consumers of a log keep how far they have come. */
export interface CheckpointStore {
  /** The names that have a checkpoint, as far as they were known when the log was opened. */
  list(): readonly string[]
  /** What messages call the checkpoint of a name: a path, or the like. No two names of any store share one. */
  placeOf(name: string): string
  /**
   * What is stored under a name. It does not wait: a store that is reached over a network reads what it has before the log is
   * opened. Throws WAL_IO where it cannot be read for a reason that may pass.
   */
  load(name: string): StoredCheckpoint
  /**
   * The position is on stable storage once this resolves. One call at a time for each name. `replace`: what is stored there is of no
   * use and goes as a whole. Rejects with WAL_IO or WAL_NO_SPACE; then an older position is there.
   */
  store(name: string, checkpoint: { logId: string; position: Position }, options: { replace: boolean }): Promise<void>
  /** Nothing is stored under the name any more once this resolves, after a power cut either. */
  remove(name: string): Promise<void>
  /** Whether somebody else has stored under a name since it was loaded here. Absent where nobody else can. */
  hasChanged?(name: string): boolean
  /** Lets go of what is held open for a name; the next `store` opens it again. */
  release(name: string): Promise<void>
}

/** What durable consumers need of a log beside reading. */
export interface ConsumableLog<T> extends LogReader<T> {
  segmentInfos(): SegmentInfo[]
}

export interface CursorOptions<T> {
  /** Default `'start'`. */
  from?: From
  /** Inclusive. Clamped; a cursor that passed it ends. Default: for a live cursor none, for a bounded one `committedIndex` at the call. */
  to?: number
  /** True: waits at the end for more (tail). False: ends at `to` (replay). */
  live: boolean
  chunkMaxBytes?: number
  chunkMaxEntries?: number
  /** True: each entry's data has memory of its own instead of a view of the chunk. */
  copy?: boolean
  /**
   * Asked for each chunk of a live cursor; true: it may be one that other readers are handed too, and is frozen where it is, with its
   * entries. Default: every reader gets entries of its own.
   */
  mayShare?: () => boolean
  /** Entries it refuses are left out of the chunks, whose range still covers them. What it throws fails the cursor. */
  filter?: (entry: Entry<T>) => boolean
  /** As `filter`, and asked before it: of what there is beside the data, which are not decoded where it refuses. */
  filterMetadata?: (head: EntryMetadata) => boolean
  /** True: goes on behind entries that a repair declared lost, instead of failing with WAL_CORRUPT. */
  skipGaps?: boolean
  /**
   * True: where `onCaughtUp` is called a chunk follows that holds nothing but a CaughtUpMarker, behind the entries before it. It covers no
   * index. Default: none.
   */
  markers?: boolean
  /** True: from `to` down to `from`, each chunk from its last entry to its first. Never together with `live`. Default false. */
  reverse?: boolean
  onCaughtUp?: (index: number) => void
  onFellBehind?: (index: number) => void
  /** Told before a chunk is handed out, in order: of each of its entries that is the last of the batch it was written in. */
  onBatchEnd?: (index: number) => void
  /**
   * For a reader that passes chunks on piece by piece: called when entries are removed at the end, so that nothing above `kept` is
   * left. It drops what it holds of them and returns the last index that it has passed on or still will; the cursor goes on behind
   * that. `next` is the cursor's next index: above the one it was when the reader last asked, a chunk is on its way that must be dropped.
   */
  onTakenBack?: (kept: number, next: number) => number
  /** Called behind that one, within the same call, where the cursor cannot go on: with what its next read rejects with. */
  onLost?: (error: WalError) => void
}

/** The one cursor state machine, whatever reads through it. */
export interface LogCursor<T> {
  /** Index of the next entry it will hand out. */
  readonly nextIndex: number
  /** Whether the last read reached the end of what is committed. */
  readonly caughtUp: boolean
  /**
   * The next chunk; may be empty where `filter` dropped all of its range. Undefined at a clean end: past `to`, or, for a live
   * cursor, the log was closed. Rejects with WAL_TRUNCATED, WAL_CORRUPT, WAL_FAILED, WAL_CLOSED (bounded ones), WAL_INVALID_ENTRY,
   * and stays in that state. Not to be called again before it has settled.
   */
  next(): Promise<Chunk<T> | undefined>
  /** Releases everything. A pending `next()` resolves undefined, or rejects with `reason` when one is given. Idempotent. */
  close(reason?: unknown): void
}

export interface Log<T, In = T> extends LogReader<T> {
  /**
   * Accepts one entry now: encodes, copies, gives the index. Throws, with nothing accepted: WAL_CLOSED, WAL_FAILED, WAL_NO_SPACE
   * (paused), WAL_ENTRY_TOO_LARGE, WAL_INVALID_ENTRY, WAL_WRONG_EXPECTED_INDEX. Does not look at the high-water mark.
   */
  accept(data: In, options?: AcceptOptions): number
  /** As `accept`, for entries that become durable all or none; also WAL_BATCH_TOO_LARGE. */
  acceptBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): IndexRange
  /**
   * The bytes that `accept` would store for `data`, in memory of their own, so that the caller may reuse `data` at once. Accepts
   * nothing and does not look at the status. Throws WAL_INVALID_ENTRY, WAL_ENTRY_TOO_LARGE, also for the headers that go with them.
   */
  encode(data: In, headers?: EntryOptions['headers']): Uint8Array
  /** As `acceptBatch`, for data that `encode` has returned (a transaction collects such data until it commits). */
  acceptEncoded(entries: readonly EntryInput<Uint8Array>[], options?: AcceptBatchOptions): IndexRange
  /** Bytes accepted and not committed exceed the high-water mark. */
  readonly writableNeedDrain: boolean
  /**
   * Resolves once those bytes are at half the mark or less (at once when they are) and the log is not paused: never while it is,
   * because whoever got WAL_NO_SPACE from `accept` waits here before trying again. Where `appendSync` was refused for what was being
   * written, once that is done. Rejects when the log fails or is closed.
   */
  drained(): Promise<void>
  /**
   * Calls back within `truncateAfter` and `reset`, before an index is given out again: of what was accepted so far nothing above
   * `lastIndex` is left (0 for `reset`). Returns a function that unsubscribes.
   */
  onTakeBack(listener: (lastIndex: number) => void): () => void
  /** Like `committed()` for an accepted entry, but not rejected when only later entries are truncated. */
  acknowledged?(index: number): Promise<void>
  /** Resolves once everything accepted before the call is as durable as `'finish'` promises: synced, or with `'never'` committed. */
  settled(): Promise<void>
}

export interface AcceptOptions extends EntryOptions {
  expectedLastIndex?: number
}
export interface AcceptBatchOptions {
  expectedLastIndex?: number
  /** 16 hex digits; marks every entry of the batch. */
  transactionId?: string
}

export interface BackupOptions {
  signal?: AbortSignal
  /** Bytes of segments; a linked one counts as done at once. What it throws ends the backup. */
  onProgress?: (progress: Progress) => void
}

/**
 * What a kind of log can do beside accepting, reading forward and closing. A call of what it cannot is WAL_UNSUPPORTED and names the
 * call; the conformance suites hold each kind of log to its manifest.
 */
export interface LogSupport {
  /** `getSync`: entries are at hand without waiting. */
  readonly getSync: boolean
  /** `appendSync`: an entry can be stored without waiting. */
  readonly appendSync: boolean
  readonly rotate: boolean
  readonly truncateBefore: boolean
  readonly truncateAfter: boolean
  readonly reset: boolean
  readonly backup: boolean
  readonly verify: boolean
  readonly segments: boolean
  /** `sync` and `waitForDurable`: it is known what is on stable storage. */
  readonly sync: boolean
  readonly waitForDurable: boolean
}

/** A log whose entries are at hand by index: what the public `WalReader` is made of, beside streams and consumers. */
export interface ReadableLog<T> extends LogReader<T> {
  readonly supports: LogSupport
  get(index: number): Promise<Entry<T>>
  /** As `get` of each, in the order asked for, where that can be had for less. */
  getAll?(indexes: readonly number[]): Promise<Entry<T>[]>
  /** Throws WAL_UNSUPPORTED where entries are not at hand without waiting. */
  getSync(index: number): Entry<T>
  segmentInfos(): SegmentInfo[]
  stats(): Omit<WalStats, 'openTransactions' | 'consumers'>
  close(): Promise<void>
}

/** Appends whose promise comes with the call, so that no second look-up is needed for it. */
export interface AppendableLog<T, In = T> extends Log<T, In> {
  /** Accepts as `accept` does and resolves with the index once committed. Never throws synchronously. */
  append(data: In, options?: AcceptOptions): Promise<number>
  /**
   * Accepts as `accept` does and returns the index once committed, with everything accepted before it. Throws what `accept` throws, and
   * WAL_BACKPRESSURE while something is being written that only a later turn can end; with nothing accepted, but for WAL_FAILED.
   */
  appendSync(data: In, options?: AcceptOptions): number
  /** Accepts as `acceptBatch` does and resolves with the range once committed. Never throws synchronously. */
  appendBatch(entries: readonly EntryInput<In>[], options?: AcceptBatchOptions): Promise<IndexRange>
  /** Everything accepted before the call is on stable storage once this resolves. */
  sync(): Promise<void>
  resume(): Promise<void>
}

/** Entries can be removed, at either end. */
export interface TruncatableLog {
  truncateBefore(index: number): Promise<void>
  truncateAfter(index: number): Promise<void>
  reset(nextIndex: number): Promise<void>
}

/** A log that lies in segments. */
export interface SegmentedLog {
  /** Seals the active segment; undefined when it held nothing. */
  rotate(): Promise<SegmentInfo | undefined>
  /**
   * Writes a copy of the log, up to what is durable, into a new directory. Rejects with WAL_IO (the directory is there, a call failed),
   * WAL_NO_SPACE, WAL_CLOSED, WAL_FAILED, WAL_TRUNCATED (a truncation took away what was not yet copied), or the reason of `signal`.
   */
  backup(directory: string, options?: BackupOptions): Promise<BackupReport>
}

/**
 * A log that keeps its entries itself: what the public `Wal` is made of, beside streams, consumers and transactions. The calls of what
 * `supports` denies are never made.
 */
export interface LogBackend<T, In = T>
  extends AppendableLog<T, In>,
    ReadableLog<T>,
    ConsumableLog<T>,
    TruncatableLog,
    SegmentedLog {}
