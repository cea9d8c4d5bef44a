/** The public contract as types, nothing else. docs/reference/semantics.md says what they mean. */
import type { EventEmitter } from 'node:events'
import type { Readable, Transform, Writable } from 'node:stream'
import type { WalError } from './errors.js'
import type {
  BackupReport,
  IndexRange,
  Progress,
  RecoveryReport,
  SegmentInfo,
  VerifyOptions,
  VerifyReport,
  WalStats,
} from './report-types.js'

export type * from './report-types.js'

// ---- entries, encodings -------------------------------------------------------------------------------------------
/** One entry as readers get it: a plain object whose properties are its own and enumerable. */
export interface Entry<T> {
  /** Position in the log, a safe integer. The first entry of a log has index 1, or its `startIndex`; there are no gaps. */
  index: number
  /** Safe integer from 0 on that the caller gave, or that of the entry before. The log stores it and checks no order. */
  term: number
  /** Milliseconds since the Unix epoch, possibly with a fraction. */
  timestamp: number
  /**
   * The payload, as the encoding decoded it. From `get` and `getSync` it has memory of its own; from a cursor it may be a view
   * of a larger buffer that never changes: copy what you keep for long, or ask for `copy: true`.
   */
  data: T
  /** CRC-32 (IEEE) over the entry and its place in this log; the same number in every copy of the log. */
  checksum: number
  /** Of the transaction that wrote the entry: 16 hex digits. Absent outside of transactions. */
  transactionId?: string
  /** What was said of the entry beside its data, as it was given. Absent where there are none. */
  headers?: Record<string, string>
}
/** A time: milliseconds since the Unix epoch, a Date, or a `Temporal.Instant` (what it has below the millisecond is not kept). */
export type Timestamp = number | Date | { readonly epochMilliseconds: number }
/** What can be said of an entry beside its data. */
export interface EntryOptions {
  /** Safe integer from 0 on. Default: the term of the last entry, 0 in a new log. */
  term?: number
  /** Default: now. */
  timestamp?: Timestamp
  /**
   * What is to be known of the entry without decoding its data: where it comes from, what it belongs to. Stored as a JSON object in UTF-8,
   * whose bytes and 4 more count with the data for `maxEntryBytes` and `maxBatchBytes`; an empty one is not stored. A plain object whose
   * values are strings, else a TypeError; lone surrogates, and `formatVersion: 1`, are `WAL_INVALID_ENTRY`. Default: none.
   */
  headers?: Record<string, string>
}
/** An entry to be written, for `appendEntries` and for streams with `input: 'entry'`. */
export interface EntryInput<In> extends EntryOptions {
  /** The payload, for the encoding to encode. */
  data: In
}
/** Turns data into bytes and back. `bytes()`, `text()` and `json()` are built in. */
export interface Encoding<In, Out = In> {
  /** Stored in the log, 1 to 64 bytes; opening for write with another name is `WAL_MISMATCH`. */
  readonly name: string
  /**
   * Synchronous; the log copies the result before the call that appends returns. What it throws, and a result that is no
   * Uint8Array, refuses that call with `WAL_INVALID_ENTRY`.
   */
  encode(data: In): Uint8Array
  /**
   * As `encode`, written to the beginning of `target`, which is the log's and may not be kept: no memory is allocated for each entry then.
   * Returns how many bytes it wrote, or -1 where they do not fit (or may not): then `encode` is called. Where it is missing, and for
   * batches, `encode` is.
   */
  encodeInto?(data: In, target: Buffer): number
  /** Synchronous. What it throws fails the read with `WAL_INVALID_ENTRY` and the index of the entry. */
  decode(bytes: Buffer): Out
}
/** What is known of an entry beside its data. */
export type EntryMetadata = Omit<Entry<unknown>, 'data'>
/** What `json()` takes as a schema: the part of Standard Schema it uses, so zod, valibot and arktype fit. */
export interface StandardSchema<T> {
  readonly '~standard': {
    readonly version: 1
    readonly vendor: string
    /** Accepts or refuses; what it makes of the value is not used. Has to answer synchronously. */
    readonly validate: (value: unknown) => unknown
    readonly types?: { readonly input: T; readonly output: unknown } | undefined
  }
}

// ---- opening ------------------------------------------------------------------------------------------------------
/** Options of `openWal`. An option that is unknown, or not built yet, is `WAL_INVALID_OPTION` and named. */
export interface WalOptions {
  /**
   * When an append counts as done. Default `'always'`.
   * - `'always'`: once it is on stable storage. Appends that meet share one write and one sync.
   * - `{ intervalMs }`: once the operating system has it. A sync starts within that many milliseconds; a power cut in between
   *   may take the newest entries.
   * - `'never'`: once the operating system has it. Only sealing a segment, truncation, `sync()` and `close()` cause a sync.
   */
  sync?: 'always' | { intervalMs: number } | 'never'
  /**
   * Layout on disk. `'ndjson'` is a line of JSON for each entry, for `jq` and `tail -f`. Default: that of the log, `'binary'`
   * for a new one. Another one than the stored is `WAL_MISMATCH`.
   */
  format?: 'binary' | 'ndjson'
  /** Used bytes from which on a segment is sealed and the next one begun; a soft limit. Default 64 MiB. */
  segmentMaxBytes?: number
  /**
   * Further reasons to begin a new segment, none by default: a number of entries, an age in milliseconds, or whatever
   * `trigger` emits (an RxJS Observable fits, as does an AsyncIterable).
   */
  rotation?: { maxEntries?: number; maxAgeMs?: number; trigger?: Trigger | AsyncIterable<unknown> }
  /** Which sealed segments are removed, oldest first. Default: none. Checked on its own clock and at rotation. */
  retention?: {
    /** Segments to keep. */
    maxSegments?: number
    /** Used bytes to keep. */
    maxBytes?: number
    /** Milliseconds since a segment was sealed, as lived time: docs/guides/retention.md. */
    maxAgeMs?: number
    /**
     * Whether removal waits for named consumers, as soon as their position is stored and whether or not they are open, until
     * `deleteConsumer`; or the names of those that it waits for. Default true.
     */
    holdForConsumers?: boolean | readonly string[]
    /**
     * Bytes held back for consumers, at most, and never more than the disk has left; beyond that they are overtaken, after a warning
     * and the events `'held'`. Default 8 GiB.
     */
    maxHeldBytes?: number
    /** Awaited before the file of a segment goes. */
    archive?: (segment: SegmentInfo) => Promise<void>
  }
  /**
   * Bytes accepted and not yet committed from which on `submit` throws `WAL_BACKPRESSURE` and streams wait. A threshold: one
   * entry or batch may overshoot. Default 8 MiB.
   */
  highWaterMark?: number
  /**
   * How long after a pause (WAL_NO_SPACE) the log tries by itself to go on, in milliseconds; each further wait is twice as long, up to
   * 60,000 (or this, if it is more). Default 1,000; 0: only `resume()`, retention and `truncateBefore` try.
   */
  resumeRetryMs?: number
  /**
   * Space held back for the day when the disk is full, in bytes: a file that is given up when recovery, a truncation, retention or
   * closing finds no space, and filled again later. Entries never get it. Default 262,144; 0: none.
   */
  reserveBytes?: number
  /** Largest encoded entry in bytes, with its headers; a larger one is `WAL_ENTRY_TOO_LARGE`. Default 16 MiB. */
  maxEntryBytes?: number
  /** Largest batch in bytes; a larger one is `WAL_BATCH_TOO_LARGE`. Default 64 MiB. */
  maxBatchBytes?: number
  /**
   * Memory for what makes reads quick, in bytes: the offset tables of sealed segments (4 bytes an entry; without one the segment is
   * read through for the next `get`) and the last commits, from which tails are served. Default 36 MiB.
   */
  readCacheBytes?: number
  /**
   * True: commits are written by one worker thread for all logs of the process, so that a busy libuv pool cannot stall them; and
   * with a `sync` other than 'always' another one syncs. Costs some 25 ms at the first opening and some 10 MB. `WAL_IO` where no
   * thread can be started, `WAL_INVALID_OPTION` with another `fileSystem`; if it dies the log fails with `WAL_FAILED`. Default false.
   */
  writerThread?: boolean
  /**
   * Whether writes bypass the page cache. `'auto'`, the default, does so with `sync: 'always'` and the binary format where the
   * file system can.
   */
  io?: 'auto' | 'direct' | 'buffered'
  /**
   * What an open after a crash does about damage beyond what is proven to have been durable. `'tolerate-torn-tail'`, the
   * default, leaves it out, keeps the old file and reports it; `'strict'` refuses to open with `WAL_CORRUPT`. Damage to what
   * was proven durable is `WAL_CORRUPT` either way.
   */
  recovery?: 'tolerate-torn-tail' | 'strict'
  /** Index of the first entry of a log that is being created. Default 1. */
  startIndex?: number
  /**
   * Version of the layout on disk for what is written from now on. Default: 2. With 1 a log can be read by followers that know no
   * other, and knows neither `headers` (WAL_INVALID_ENTRY) nor, after a close in order, epochs that tell a restored copy from the log it
   * was made of. A log that holds segments of version 2 refuses 1 with WAL_MISMATCH; one of version 1 goes on in a new segment of version
   * 2 with its first write.
   */
  formatVersion?: 1 | 2
  /** False: `WAL_NOT_FOUND` where there is no log. Default true. */
  createIfMissing?: boolean
  /** Limits of a transaction, unless it is given its own. Default 30,000 ms and 1,000 entries. */
  transaction?: { timeoutMs?: number; maxEntries?: number }
  /**
   * How long `openWal` waits for a writer that has the log to leave it, in milliseconds; `Infinity`: until it has. Default 0: it
   * rejects with WAL_LOCKED at once. Of a `lock` of your own only what rejects with the code WAL_LOCKED is tried again.
   */
  lockTimeoutMs?: number
  /** Ends the waiting for the lock: `openWal` rejects with its reason. It has no say once the log is open. */
  signal?: AbortSignal
  /**
   * Mode of every file that this writer makes, whatever the umask: segments, manifest, mark, lock, checkpoints, backups; directories
   * may be searched by those who may read the files. Files that are there keep theirs. Default 0o600; with 0o640 the group may follow
   * the log. Where the file system keeps no modes the logger is told once.
   */
  fileMode?: number
  /** Keeps a second writer out, in place of the kernel's lock. `acquire` rejects when another holds it. */
  lock?: { acquire(path: string): Promise<{ release(): Promise<void>; lost?: AbortSignal }> }
  /**
   * Milliseconds from which on a sync is slow: the logger is warned of each that is. Above 0; `Infinity`: never. Default 1,000.
   */
  slowSyncMs?: number
  /** Is told what happens, from openings to slow syncs, as docs/operations/logging.md lists it; a pino logger fits. Default: silence. */
  logger?: Logger
  /** The FileSystem of walrus-wal/testing. Default: that of the machine. */
  fileSystem?: unknown
}
/** Anything that can be subscribed to, such as an RxJS Observable. */
export interface Trigger {
  subscribe(observer: { next(value: unknown): void; error(error: unknown): void; complete(): void }): {
    unsubscribe(): void
  }
}
/** What the log needs of a logger: one method for each level, the object before the text. What a logger throws breaks nothing. */
export interface Logger {
  debug(obj: object, msg?: string): void
  info(obj: object, msg?: string): void
  warn(obj: object, msg?: string): void
  error(obj: object, msg?: string): void
}
/** Options of `followWal`. */
export interface FollowOptions {
  /** Milliseconds between looks at the writer's mark where the file system does not tell of changes. */
  pollIntervalMs?: number
  /** Memory for what was read last, in bytes. */
  readCacheBytes?: number
  /**
   * Waits, for as long as it takes, until there is a log in the directory, or even the directory; looks every `pollIntervalMs` and keeps
   * the process alive meanwhile. Default false: `followWal` rejects with WAL_NOT_FOUND.
   */
  waitForLog?: boolean
  /** Ends the waiting: `followWal` rejects with its reason. It has no say once the log is followed. */
  signal?: AbortSignal
  /** Default: silence. */
  logger?: Logger
  /** The FileSystem of walrus-wal/testing. Default: that of the machine. */
  fileSystem?: unknown
}

// ---- reading ------------------------------------------------------------------------------------------------------
/**
 * Where reading begins. `'end'` is the entry after `committedIndex` and, like a time, is fixed at the call. A time means the
 * lowest index whose timestamp is not before it, also where timestamps do not rise; later than all entries, it means
 * `'end'`. `'start'` stays valid until the first entry is read, whatever retention removes. A number below `firstIndex` is
 * `WAL_TRUNCATED`, one below 1 or above `lastIndex + 1` is `WAL_INDEX_OUT_OF_RANGE`; a follower waits for the latter instead.
 */
export type From = 'start' | 'end' | number | { timestamp: Timestamp }
/** Options of a cursor. */
export interface ReadOptions<T = unknown> {
  /** Default `'start'`. */
  from?: From
  /** Index of the last entry to read, inclusive. Clamped to what there is. */
  to?: number
  /** Ends the cursor: a pending read rejects with the signal's reason, a stream is destroyed with an AbortError. */
  signal?: AbortSignal
  /** Bytes at which a chunk ends. A chunk ends inside of a batch only where the batch is larger than that. */
  chunkMaxBytes?: number
  /** Entries that a chunk holds at most. Default: as many as fit into its bytes. */
  chunkMaxEntries?: number
  /**
   * True: the data of each entry has memory of its own, exactly as long as the data, that can be transferred to another thread. Default
   * false: a view of the chunk's, which other entries and readers share; it is to be read only, and never transferred.
   */
  copy?: boolean
  /** Entries it refuses are left out. What it throws fails the cursor. */
  filter?: (entry: Entry<T>) => boolean
  /**
   * Entries it refuses are left out, and their data are not decoded: it sees all of an entry but these. Asked before `filter`. What it throws
   * fails the cursor.
   */
  filterMetadata?: (head: EntryMetadata) => boolean
  /**
   * True: entries that `repairWal` had to declare lost are left out. Default false: reaching them fails the cursor with WAL_CORRUPT,
   * kind 'gap', and their range.
   */
  skipGaps?: boolean
}
/** Options of `replay`. */
export interface ReplayOptions<T = unknown> extends ReadOptions<T> {
  /**
   * True: the entries come from `to`, by default the last one committed at the call, down to `from`, in chunks that run the same way;
   * `firstIndex` of a chunk is the lower index all the same. `filter` is asked in that order, `filterMetadata` in any. With `from: 'start'` it
   * ends at what is the first entry by then. Default false.
   */
  reverse?: boolean
}
/** Options of waits. */
export interface WaitOptions {
  signal?: AbortSignal
  /** False: the wait does not keep the process alive. Default true. */
  ref?: boolean
}
/** Options of a cursor that goes on with what is committed later. */
export interface TailOptions<T = unknown> extends ReadOptions<T> {
  /** The cursor has read the last committed entry, that one being `index`; it says nothing of what the caller has handled. */
  onCaughtUp?: (index: number) => void
  /** The cursor has been overtaken and reads from disk again; `index` is the next it will hand out. */
  onFellBehind?: (index: number) => void
  /** False: waiting for entries to come does not keep the process alive. Default true. */
  ref?: boolean
}
/** Stands in a tail with `markers` behind the entry `index`, which was the last one committed when the tail had read it. */
export interface CaughtUpMarker {
  readonly marker: 'caughtUp'
  /** Of the last entry that was committed; `firstIndex - 1` where there was none. */
  readonly index: number
}
/**
 * A run of entries as a cursor reads them. `firstIndex` and `lastIndex` bound the range it covers, which is wider than its
 * entries where a filter left some out.
 */
export type Chunk<T> = readonly Entry<T>[] & { readonly firstIndex: number; readonly lastIndex: number }
/** Options of `readable`. */
export interface ReadableOptions<T = unknown> extends TailOptions<T> {
  /** False: ends at what is committed at the call. Default true. */
  live?: boolean
  /**
   * What comes out. `'entries'`, the default: objects, for streams that take objects. `'ndjson'`: bytes, a line of JSON for each entry,
   * `{ index, term, timestamp, transactionId?, checksum, data }`; with `base64` in place of `data` where the data are bytes.
   */
  as?: 'entries' | 'ndjson'
  /** What is buffered ahead of who reads the stream: entries, default none; with `'ndjson'` bytes, default 65,536. */
  highWaterMark?: number
}
/** Options of `writable` and `transform`. */
export interface StreamInputOptions {
  /** `'data'` (default): a chunk is an entry's data. `'entry'`: a chunk is `{ data, term?, timestamp?, headers? }`. */
  input?: 'data' | 'entry'
  /** Aborting destroys the stream with an `AbortError`. What it had accepted stays. */
  signal?: AbortSignal
  /** Chunks that are buffered, beyond what the log takes in, until `write` answers false. Default 16. */
  highWaterMark?: number
}
/** Can be iterated once: an `AsyncIterableIterator` in words that compilers before TypeScript 5.6 know too. */
export interface WalIterator<T> extends AsyncIterator<T, void, undefined> {
  [Symbol.asyncIterator](): WalIterator<T>
}
/**
 * Hands out every entry once and in order. Single use: iterate entries, or take chunks(), or close.
 *
 * Reading rejects with `WAL_TRUNCATED` when the next entry was removed (`lost: 'before'`), or one already handed out was cut
 * off (`lost: 'after'`); with `WAL_CORRUPT`, `WAL_FAILED`, `WAL_IO`, or `WAL_INVALID_ENTRY` where data cannot be decoded.
 * When the log is closed a tail ends and a replay rejects with `WAL_CLOSED`, so a replay that ends has read everything.
 */
export interface Cursor<T> extends WalIterator<Entry<T>>, AsyncDisposable {
  /** Index of the next entry it will hand out. */
  readonly nextIndex: number
  /** Whether the last read reached the end of what is committed. */
  readonly caughtUp: boolean
  /**
   * The same entries in runs: the fastest way to read. A tail's entries of `bytes()` are frozen in them, because all tails are handed
   * the same ones; the array is the caller's own.
   */
  chunks(): WalIterator<Chunk<T>>
}
/**
 * A tail with `markers`: among the entries, each time it has caught up (and again after it was overtaken), comes a CaughtUpMarker:
 * `'marker' in item` tells it from an entry. In `chunks()` it is a chunk of its own, of one item, that covers no index.
 */
export interface MarkedCursor<T> extends WalIterator<Entry<T> | CaughtUpMarker>, AsyncDisposable {
  /** Index of the next entry it will hand out. */
  readonly nextIndex: number
  /** Whether the last read reached the end of what is committed. */
  readonly caughtUp: boolean
  /** The same in runs. */
  chunks(): WalIterator<
    readonly (Entry<T> | CaughtUpMarker)[] & { readonly firstIndex: number; readonly lastIndex: number }
  >
}
/** A Readable in object mode, whose chunks are entries. */
export interface EntryStream<T> extends Readable {
  read(size?: number): Entry<T> | null
  [Symbol.asyncIterator](): NodeJS.AsyncIterator<Entry<T>, undefined, unknown>
}
/**
 * A log to read from, that of `followWal` or the writer's own. It emits `WalEvents` and never `'error'`. In an empty log
 * `firstIndex` is `lastIndex + 1`; `durableIndex <= committedIndex <= lastIndex` always holds.
 */
export interface WalReader<out T> extends EventEmitter<WalEvents>, AsyncDisposable {
  /** Path of the log's directory. */
  readonly directory: string
  /** Index of the oldest entry there is. */
  readonly firstIndex: number
  /** Last index given out; what lies above `committedIndex` is promised nothing yet. */
  readonly lastIndex: number
  /** Last index whose commit did what the `sync` option asks. It survives `kill -9`, and no reader sees beyond it. */
  readonly committedIndex: number
  /** Last index known to be on stable storage. It survives a power cut. With `sync: 'always'` the same as `committedIndex`. */
  readonly durableIndex: number
  /**
   * - `'paused'`: a write found no space. What was accepted is held, reading goes on, appends reject with `WAL_NO_SPACE`
   *   until `resume()`.
   * - `'failed'`: a write or a sync failed. Nothing more is accepted (`WAL_FAILED`), durable entries can be read; close and
   *   open again.
   */
  readonly status: 'open' | 'paused' | 'failed' | 'closing' | 'closed'
  /** What the open found and did. */
  readonly recoveryReport: RecoveryReport
  /**
   * Reads one entry. Rejects with `WAL_TRUNCATED` below `firstIndex`, with `WAL_INDEX_OUT_OF_RANGE` above `committedIndex`;
   * with `WAL_CORRUPT`, `WAL_IO`, `WAL_INVALID_ENTRY`, `WAL_CLOSED`.
   */
  get(index: number, options?: { signal?: AbortSignal }): Promise<Entry<T>>
  /** As `get`, blocking the event loop where the entry has to come from disk. */
  getSync(index: number): Entry<T>
  /** Reads the entries from `from` to `to`, both inclusive, into memory; errors as `get`. */
  getRange(from: number, to: number, options?: { signal?: AbortSignal }): Promise<Entry<T>[]>
  /** Reads the entries at these indexes, in the order given, a repeated one each time; errors as `get`, for the first that fails. */
  getMany(indexes: readonly number[], options?: { signal?: AbortSignal }): Promise<Entry<T>[]>
  /** Reads from an index, or from the start, and ends at what was `committedIndex` at the call. */
  replay(from: number): Cursor<T>
  replay(options?: ReplayOptions<T>): Cursor<T>
  /** As `replay`, and goes on with what is committed later, until it is aborted or returned from, or the log is closed. */
  tail(from: number): Cursor<T>
  /** With `markers: true` the tail says in its own order where it had caught up. */
  tail(options: TailOptions<T> & { markers: true }): MarkedCursor<T>
  tail(options?: TailOptions<T>): Cursor<T>
  /** A tail as a stream; with `live: false` a replay. Default `live: true`. */
  readable(options: ReadableOptions<T> & { as: 'ndjson' }): Readable
  readable(options?: ReadableOptions<T> & { as?: 'entries' }): EntryStream<T>
  /**
   * A named reader whose position is stored. Names have 1 to 128 of `A-Z a-z 0-9 . _ -` and do not start with a dot, else
   * `WAL_INVALID_OPTION`; so is, where the file system does not tell upper from lower case, one that differs from another consumer's in
   * that only. A second active reader of one name is `WAL_CONSUMER_ACTIVE` at its first read.
   */
  consumer(name: string, options?: ConsumerOptions<T>): WalConsumer<T>
  /** The consumers with a stored position, and those that are active. */
  consumers(): ConsumerInfo[]
  /** Removes the stored position of a consumer. */
  deleteConsumer(name: string): Promise<void>
  /**
   * Resolves once `committedIndex` has reached `index`; waiters of one commit share one promise. Rejects as the append of
   * that index would: `WAL_FAILED`, `WAL_TRUNCATED`, `WAL_CLOSED`, or with the signal's reason.
   * An index that nobody has appended yet is waited for, until the log closes (`WAL_CLOSED`) or fails.
   */
  waitForCommit(index: number, options?: WaitOptions): Promise<void>
  /**
   * Resolves once `durableIndex` has reached `index`, and starts a sync where the `sync` option would not. An index that nobody has
   * appended yet is waited for as by `waitForCommit`.
   */
  waitForDurable(index: number, options?: WaitOptions): Promise<void>
  /** The segments, oldest first; the last one is being written. */
  segments(): SegmentInfo[]
  /** Counters since the open, and what is in use now. */
  stats(): WalStats
  /** Reads and checks everything there is. Damage is reported in the findings, not thrown. */
  verify(options?: VerifyOptions): Promise<VerifyReport>
  /**
   * Commits and syncs what was accepted, ends the readers, frees the lock. Idempotent. Resolves for a failed log; for a paused
   * one what it held rejects with `WAL_NO_SPACE`.
   */
  close(): Promise<void>
}

// ---- writing ------------------------------------------------------------------------------------------------------
/** Options of a call that writes a batch. */
export interface BatchOptions {
  /** Nothing is accepted, and the call rejects with `WAL_WRONG_EXPECTED_INDEX`, unless this is `lastIndex` at the call. */
  expectedLastIndex?: number
  /**
   * Aborted before the call: nothing is accepted, it rejects with the reason. Aborted later: it rejects with
   * `WAL_OUTCOME_UNKNOWN`, the index and the reason as `cause`, and the entries stay accepted.
   */
  signal?: AbortSignal
}
/** Options of `append` and `appendBatch`. */
export interface AppendOptions extends EntryOptions, BatchOptions {}
/**
 * A log open for writing. The calls that append accept synchronously, in the order of the calls: the data are encoded and
 * copied, the index is given. What they return settles when `committedIndex` gets there. They never throw synchronously,
 * but for `submit` and `appendSync`, and reject with `WAL_INVALID_ENTRY`, `WAL_ENTRY_TOO_LARGE`, `WAL_BATCH_TOO_LARGE`,
 * `WAL_WRONG_EXPECTED_INDEX`, `WAL_NO_SPACE` or `WAL_CLOSED` when nothing was accepted, and with `WAL_FAILED` when the
 * outcome is unknown.
 */
export interface Wal<out T, in In = T> extends WalReader<T> {
  /** Appends one entry; resolves to its index. Awaiting it is the back-pressure. */
  append(data: In, options?: AppendOptions): Promise<number>
  /**
   * Accepts one entry and returns its index at once: the cheapest way in; `waitForCommit` says when it is committed. Throws
   * what `append` rejects with, and `WAL_BACKPRESSURE` above the high-water mark: wait for `drained()` then.
   */
  submit(data: In, options?: EntryOptions & { expectedLastIndex?: number }): number
  /**
   * Appends one entry in a blocking way and returns its index once it is committed (with `sync: 'always'`: on stable storage), as is
   * everything accepted before it: one call of the operating system with direct I/O, a write and a sync elsewhere. The event loop stands
   * still meanwhile. Throws what `append` rejects with; `WAL_BACKPRESSURE` behind a commit that is still being written, or while a
   * segment is begun or ended: await `drained()` and try again, or use `append`; `WAL_NO_SPACE`, which pauses the log, also where its own
   * write finds none; `WAL_UNSUPPORTED` on a `fileSystem` without blocking writes. Nothing is accepted then; after `WAL_FAILED` the
   * outcome is unknown, and with `WAL_OUTCOME_UNKNOWN` the disk had space neither to write the entry nor to take it back: it stays
   * accepted, as those of `append` do. A segment that is full gets no successor before the event loop turns.
   */
  appendSync(data: In, options?: EntryOptions & { expectedLastIndex?: number }): number
  /** Appends entries that become durable all or none; `term`, `timestamp` and `headers` are for each of them. */
  appendBatch(data: readonly In[], options?: AppendOptions): Promise<IndexRange>
  /** As `appendBatch`, with a term, a timestamp and headers of its own for each entry. */
  appendEntries(entries: readonly EntryInput<In>[], options?: BatchOptions): Promise<IndexRange>
  /**
   * Collects entries in memory, to be written as one batch. It expires after `timeoutMs` milliseconds, and holds at most
   * `maxEntries`; the defaults are the log's own.
   */
  transaction(options?: { timeoutMs?: number; maxEntries?: number }): WalTransaction<In>
  /** Whether the bytes accepted and not committed exceed the high-water mark, so that `submit` would throw. */
  readonly writableNeedDrain: boolean
  /**
   * Resolves once those bytes are at half the high-water mark or less; at once if they are. Where `appendSync` was refused with
   * `WAL_BACKPRESSURE`, once what stood in its way is done.
   */
  drained(options?: WaitOptions): Promise<void>
  /** Resolves once all that was accepted before the call is on stable storage. */
  sync(options?: { signal?: AbortSignal }): Promise<void>
  /**
   * A Writable in object mode: each chunk is one entry, or an `EntryInput` with `input: 'entry'`. A write's callback means
   * accepted, `'finish'` means on stable storage (with `sync: 'never'` committed). An error destroys the stream, with the
   * log's error; the entries before it stay.
   */
  writable(options?: StreamInputOptions): Writable
  /** As `writable`, and gives each entry out once it is committed, as it reads back. */
  transform(options?: StreamInputOptions): Transform
  /** Seals the segment and begins the next. Resolves to the sealed one, to undefined when it was empty. */
  rotate(): Promise<SegmentInfo | undefined>
  /**
   * Makes `index` the first index; consumers are not asked. Nothing to do when it is that or less. `WAL_INDEX_OUT_OF_RANGE`
   * above `lastIndex + 1`.
   */
  truncateBefore(index: number): Promise<void>
  /**
   * Makes `index` the last index, at the call: what was accepted above it rejects with `WAL_TRUNCATED`.
   * `WAL_INDEX_OUT_OF_RANGE` above `lastIndex` or below `firstIndex - 1`.
   */
  truncateAfter(index: number): Promise<void>
  /** Empties the log; the next entry gets `nextIndex`. */
  reset(nextIndex: number): Promise<void>
  /** Writes a copy of the log, up to `durableIndex` at the call, into a new directory, while appends go on. */
  backup(
    directory: string,
    options?: { signal?: AbortSignal; onProgress?: (progress: Progress) => void },
  ): Promise<BackupReport>
  /** One try to leave `'paused'`: writes what is held. Rejects with `WAL_NO_SPACE` when there still is no space. */
  resume(): Promise<void>
}
/** Entries that are written together at `commit()`, or not at all. They live in memory until then. */
export interface WalTransaction<In> extends AsyncDisposable {
  /** 16 hex digits, random; its entries carry it as `transactionId`. */
  readonly id: string
  readonly state: 'pending' | 'committed' | 'rolled-back' | 'expired'
  /**
   * Encodes and keeps one entry. Throws `WAL_TRANSACTION_CLOSED` or `WAL_TRANSACTION_EXPIRED` when it is no longer pending,
   * and what the entry itself is refused for.
   */
  append(data: In, options?: EntryOptions): void
  /** Writes the entries as one batch; resolves when it is committed. */
  commit(options?: BatchOptions): Promise<IndexRange>
  /** Drops the entries. */
  rollback(): void
}

// ---- consumers ----------------------------------------------------------------------------------------------------
/** Options of a named consumer. */
export interface ConsumerOptions<T = unknown> {
  /** Where it begins when it has no stored position. Default `'start'`. */
  from?: From
  /** Directory its position is stored in. Default: in the log's own; a follower has to name one. */
  directory?: string
  /** Milliseconds within which a position that was noted is stored. Default 100. */
  checkpointIntervalMs?: number
  /** Entries it refuses are passed over. */
  filter?: (entry: Entry<T>) => boolean
  /** As `filter`, asked before it of all but the data, which are not decoded where it refuses. */
  filterMetadata?: (head: EntryMetadata) => boolean
  /** True: goes on behind entries that `repairWal` had to declare lost. Default false: reading them rejects with WAL_CORRUPT. */
  skipGaps?: boolean
}
/** Options of `WalConsumer.chunks` and `WalConsumer.entries`. */
export interface ConsumerReadOptions {
  /** Entries in a chunk, at most. */
  chunkMaxEntries?: number
  /** Bytes at which a chunk ends. */
  chunkMaxBytes?: number
  signal?: AbortSignal
  /** False: waiting for entries to come does not keep the process alive. Default true. */
  ref?: boolean
}
/** Options of a consumer's waits. */
export interface ConsumerWaitOptions {
  /** Milliseconds after which it rejects with `WAL_TIMEOUT`. */
  timeoutMs?: number
  signal?: AbortSignal
  /** False: the wait does not keep the process alive. Default true. */
  ref?: boolean
}
/** A chunk as a consumer hands it out: with the position behind it, to be stored together with a view. */
export type ConsumerChunk<T> = Chunk<T> & { readonly position: string }
/** What becomes of an entry whose handler has failed. */
export type RunDecision = 'stop' | 'retry' | 'skip' | 'dead-letter'
/** A log that takes entries that could not be handled. */
export interface DeadLetterLog<T> {
  append(data: T, options?: EntryOptions): Promise<number>
  waitForDurable(index: number): Promise<void>
}
/** Options of `WalConsumer.run`. */
export interface RunOptions<T> {
  /** Entries in a chunk, at most. */
  chunkMaxEntries?: number
  /** Bytes at which a chunk ends. */
  chunkMaxBytes?: number
  /** Ends the run once the handler is done with the chunk in hand and its position is stored. */
  signal?: AbortSignal
  /**
   * What happens when the handler fails. What of its chunk lies behind the position that it has noted is offered again entry by
   * entry first. `'stop'` rejects the run, `'retry'` tries again after a pause, `'skip'` drops the entry and reports it,
   * `'dead-letter'` puts it where `deadLetter` says. A function is asked at each failure: `attempt` counts from 1,
   * `firstFailedAt` is milliseconds since the Unix epoch. Default `'retry'` where `retry` is given, else `'dead-letter'` where
   * `deadLetter` is, else `'stop'`.
   */
  onError?:
    | RunDecision
    | ((
        error: unknown,
        entry: Entry<T>,
        failed: { attempt: number; firstFailedAt: number },
      ) => RunDecision | Promise<RunDecision>)
  /**
   * How `'retry'` tries: up to `attempts` times (10), after pauses that double from `minDelayMs` (100) to `maxDelayMs` (10,000
   * milliseconds), of which `jitter` (0 to 1; true: 1; default 0) is the part that chance takes away. `then` is what happens
   * after the last attempt; default `'dead-letter'` where `deadLetter` is given, else `'stop'`.
   */
  retry?: {
    attempts?: number
    minDelayMs?: number
    maxDelayMs?: number
    jitter?: boolean | number
    then?: Exclude<RunDecision, 'retry'>
  }
  /**
   * Where `'dead-letter'` puts an entry: another log, which gets its data, term, timestamp and headers, or a function. The position passes the
   * entry once that is stored. Where it cannot be, the run rejects with an AggregateError: `errors` are why, and what the handler had failed
   * with; `code` is that of the first.
   */
  deadLetter?: DeadLetterLog<T> | ((entry: Entry<T>, error: unknown) => Promise<void>)
  /**
   * How many entries may be with the handler at a time, each by itself, in a chunk of its own. The position stays below the lowest one
   * that is not processed; at most 1,024 entries (4 times `concurrency`, where that is more) and the rest of a chunk wait in memory.
   * Default: one chunk after the other.
   */
  concurrency?: number
  /**
   * With `concurrency`: entries of one key go one after the other, in order. What it throws ends the run, and so does a key that is an
   * object or a promise. Default: any may overtake any.
   */
  key?: (entry: Entry<T>) => string
  /** False: waiting for entries to come does not keep the process alive. Default true. */
  ref?: boolean
}
/**
 * A named reader that sees every entry at least once, also across restarts. Its position is never stored above
 * `durableIndex`, and goes backwards only by `seek`. Reading rejects as a cursor does; a stored position beyond the end of
 * what it was taken from (after a power cut, `truncateAfter`, a restored backup) is `WAL_TRUNCATED` with `lost: 'after'`
 * until `seek`.
 */
export interface WalConsumer<out T> extends EventEmitter<ConsumerEvents>, AsyncDisposable {
  readonly name: string
  /** Index of the last entry processed; 0 for none. */
  readonly checkpointIndex: number
  /** Entries committed and not yet processed. */
  readonly lagEntries: number
  /** The entries from its position on, in runs; goes on with what is committed later. */
  chunks(options?: ConsumerReadOptions): WalIterator<ConsumerChunk<T>>
  /** As `chunks`, entry by entry: `checkpoint()` and `position` go by the last entry handed out. */
  entries(options?: ConsumerReadOptions): WalIterator<Entry<T>>
  /** `entries()`, for `for await (const entry of consumer)`. */
  [Symbol.asyncIterator](): WalIterator<Entry<T>>
  /** Notes that all entries up to `index` are processed, by default up to the last one handed out; resolves once stored. */
  checkpoint(index?: number): Promise<void>
  /**
   * Where the last entry handed out lies, as a string to be stored together with a view, so that each entry takes effect
   * there exactly once: resume with `seek({ position })`. Undefined before the first entry.
   */
  readonly position: string | undefined
  /** Sets the next entry to be handed out; after `{ position }`, that is the entry behind it. */
  seek(from: From | { position: string }): void
  /**
   * Calls the handler with one chunk after the other and stores the position after each. Ends in order when it is aborted or the
   * log is closed, and rejects when the handler fails and `onError` says stop.
   */
  run(
    handler: (entries: ConsumerChunk<T>, context: { signal: AbortSignal; position: string }) => unknown,
    options?: RunOptions<T>,
  ): Promise<void>
  /** Resolves once everything committed at the call is processed. `WAL_TIMEOUT` after `timeoutMs` milliseconds. */
  waitForCaughtUp(options?: ConsumerWaitOptions): Promise<void>
  /** Resolves once the entry at `index` is processed. `WAL_TIMEOUT` after `timeoutMs` milliseconds. */
  waitForProcessed(index: number, options?: ConsumerWaitOptions): Promise<void>
  /** Stores its position and ends its reads. Idempotent. */
  close(): Promise<void>
}
/** Events of a consumer, with their arguments. */
export interface ConsumerEvents {
  /** It has read the last committed entry, that of this index. */
  caughtUp: [number]
  /** It has been overtaken and reads from disk again, from this index on. */
  fellBehind: [number]
  /** This index was stored. */
  checkpoint: [number]
  /** An entry was dropped by `onError: 'skip'`. */
  skip: [{ index: number; error: unknown }]
  /** An entry is tried again after a pause of so many milliseconds; `attempt` counts those that failed. */
  retry: [{ index: number; error: unknown; attempt: number; delayMs: number }]
  /** An entry was put where `deadLetter` says. */
  deadLetter: [{ index: number; error: unknown }]
  /** A run has failed, at what was handed out last. */
  stop: [{ error: unknown }]
  /** Retention waits for it, and holds this many bytes of the most it will. */
  held: [{ heldBytes: number; maxHeldBytes: number }]
}
/** A consumer as `consumers()` lists it. */
export interface ConsumerInfo {
  name: string
  /** Index of the last entry processed; 0 for none. */
  checkpointIndex: number
  /** Entries committed and not yet processed. */
  lagEntries: number
  /**
   * Bytes that would be gone if retention did not wait for it, 0 where it is not waited for. Without `retention`, and in a tool's
   * report: bytes of the segments that hold entries it has yet to process.
   */
  heldBytes: number
  /** Whether somebody reads under that name now. */
  active: boolean
  /** `'retrying'`: an entry has failed and is tried again; `'stopped'`: the last run has failed, or its stored position is of no use. */
  state: 'idle' | 'running' | 'retrying' | 'stopped'
  /** With `'retrying'` and `'stopped'`: what the handler, or the run, failed with, or why its position is of no use. */
  error?: unknown
  /** With `'retrying'`, and where a run has failed: since when, in milliseconds since the Unix epoch. */
  since?: number
}

// ---- events, reports, errors --------------------------------------------------------------------------------------
/**
 * Events of a log, with their arguments. Listeners run after the promises of the commit have settled; what they throw
 * surfaces as an uncaught exception later, never inside the log. The channels `walrus:commit` and so on of
 * node:diagnostics_channel carry the same, with `directory`.
 */
export interface WalEvents {
  /**
   * A commit did what the `sync` option asks. `durationMs`: from its first entry being accepted until then, in milliseconds; absent in a
   * follower, which was not there.
   */
  commit: [{ firstIndex: number; lastIndex: number; bytes: number; durationMs?: number }]
  /** A segment was sealed and the next begun. */
  rotate: [{ sealed: SegmentInfo; opened: SegmentInfo }]
  /** The file of a segment was removed. */
  remove: [{ segment: SegmentInfo; reason: 'retention' | 'truncate' }]
  /** The log was truncated, to this range. */
  truncate: [{ firstIndex: number; lastIndex: number; side: 'before' | 'after' | 'reset' }]
  /** A write found no space (`attempt` 0), or a try to go on after that still found none (1, 2, ... since the pause began). */
  pause: [{ error: WalError; attempt: number }]
  /** What was held is written. */
  resume: []
  /** A write or a sync failed; nothing more is accepted. */
  fail: [{ error: WalError }]
  /** After back-pressure, the bytes not committed are at half the high-water mark or less. */
  drain: []
  /** The log is closed. */
  close: []
}
/**
 * What the event `'clock'` tells, with limits by age: the time of day was set, forward or (negative) back, by `stepMs` milliseconds, which
 * do not count; or, `counted`, it has become certain that so much time had passed while the log was closed, and from now on segments are
 * older by it. The event is not among `WalEvents`, whose list the first contract has closed.
 */
export interface ClockStepInfo {
  stepMs: number
  whileOpen: boolean
  counted: boolean
}
/** What the event `'held'` of a log tells: retention waits for a consumer, or, above `maxHeldBytes`, is about to overtake it. */
export interface HeldInfo {
  consumer: string
  heldBytes: number
  maxHeldBytes: number
}
/**
 * What the event `'fallbackRead'` of a log on a cluster tells: one replica did not give a message, or gave it damaged, and another one had it.
 */
export interface FallbackReadInfo {
  /** Sequence of the message in the stream. */
  seq: number
  /** Index of its first entry. */
  firstIndex: number
  /** Index of its last entry. */
  lastIndex: number
}
/** What `health` tells. */
export interface HealthReport {
  /** Whether there is nothing to see to. */
  ok: boolean
  status: WalReader<unknown>['status']
  /** Why not, a sentence each; empty with `ok`. */
  reasons: string[]
}
