/** Public types for reports and statistics. */
import type { CorruptionKind, WalError } from '../errors.js'

/** A range of consecutive entries. */
export interface IndexRange {
  /** Index of the first entry. */
  firstIndex: number
  /** Index of the last entry, inclusive. `firstIndex - 1` if the range is empty. */
  lastIndex: number
  /** Number of entries. */
  count: number
}
/** A segment file. */
export interface SegmentInfo {
  /** Increases with each segment and is never reused. */
  id: number
  /** Path of the file. */
  path: string
  firstIndex: number
  /** Inclusive; `firstIndex - 1` in an empty segment. */
  lastIndex: number
  entries: number
  /** Bytes in use, before compression. The file may be larger, or smaller if it is compressed. */
  bytes: number
  /** Whether the segment is immutable. */
  sealed: boolean
  /** Lowest timestamp of its entries, in milliseconds since the Unix epoch. */
  firstTimestamp?: number
  /** Highest timestamp of its entries, in milliseconds since the Unix epoch. */
  lastTimestamp?: number
}
/** The result of crash recovery. */
export interface RecoveryReport {
  /** True if the log is new or was shut down cleanly. */
  clean: boolean
  /** Bytes discarded as a torn write. They remain in `tornSegmentPath`, at most until the next `compact()`. */
  discardedBytes: number
  /** The first discarded index, if any. */
  discardedFromIndex?: number
  /** The file that contains the discarded bytes. */
  tornSegmentPath?: string
  /** Intact entries that were not known to be durable and were therefore rewritten to a new segment. */
  copiedEntries: number
  /** Paths of the temporary files and orphan segments that were deleted. */
  removedFiles: string[]
  durationMs: number
}
/** Progress of a long-running operation. */
export interface Progress {
  done: number
  total: number
  unit: 'bytes' | 'entries'
}
/** Options for `verify()` and `verifyWal()`. */
export interface VerifyOptions {
  signal?: AbortSignal | undefined
  /** Receives `{ done, total, unit }`. */
  onProgress?: ((progress: Progress) => void) | undefined
}
/** Options for `compact()`. */
export interface CompactOptions {
  /**
   * Applies the deletions up to this index, even if a consumer, a view or a shipper still needs those entries.
   *
   * **A `scanLog()` view that has not saved the erased entries loses them from its state.**
   * @defaultValue The last durable index that no consumer, view or shipper needs
   */
  upTo?: number | undefined
  /**
   * Also compresses every sealed segment.
   *
   * Holds do not delay that. Without it, a rewritten segment is compressed only if it was before, or if half of it is
   * erased. On NDJSON, this works only if the log has no deleted entries.
   * @defaultValue `false`
   */
  compress?: boolean | undefined
  /**
   * Aborts the call.
   *
   * Entries that are already erased stay erased, and the next call does the rest.
   * @see `docs/reference/semantics.md#cancellation-and-close`
   */
  signal?: AbortSignal | undefined
  /**
   * Receives `{ done, total, unit }`.
   *
   * Reports the segment bytes that were rewritten. An exception stops the compaction.
   */
  onProgress?: ((progress: Progress) => void) | undefined
}
/** The result of `compact()`. */
export interface CompactReport {
  /** Every entry that a deletion up to this index hides is gone from the log directory. */
  compactedIndex: number
  /** Entries that this call erased, including truncated ones that were still stored. */
  erasedEntries: number
  /** Segment files that this call replaced. */
  rewrittenSegments: number
  /** What kept later deletions from being applied, in words that can change, such as `consumer 'search'`. Usually empty. */
  heldBy: string[]
  /** True if a running shipper lacks `retention.refreshMs` or `retention.maxAgeMs`, so that its archive keeps the bytes. */
  archiveKeepsErased: boolean
  durationMs: number
}
/** A problem detected by verification. */
export interface Finding {
  /**
   * - `'torn'`: an incomplete write at the end of the log, as a crash can leave
   * - `'corrupt'`: invalid bytes in data that was durable
   * - `'missing'`, `'duplicate'`, `'foreign'`: a segment is absent, present twice, or from another log
   * - `'gap'`: entries that a repair recorded as lost
   * - `'manifest'`: the manifest is invalid
   * - `'checkpoint'`: a consumer checkpoint is corrupt or from another log
   * - `'snapshot'`: a file in `snapshots/` is damaged, or a view has no snapshot that fits the log
   * - `'index'`: the index ranges of adjacent segments are inconsistent
   */
  kind: CorruptionKind
  /** Path of the segment, checkpoint or snapshot file, or of the folder of a view that cannot start. */
  segment?: string
  /** Byte offset in that file. */
  offset?: number
  /** First affected index. */
  firstIndex?: number
  /** Last affected index, inclusive. */
  lastIndex?: number
  /** Human-readable description. */
  message: string
}
/** The result of `verify()` and `verifyWal()`. */
export interface VerifyReport {
  /** True if there are no findings. */
  ok: boolean
  /**
   * Number of intact entries, including erased ones. Entries below `firstIndex` that remain in the first segment are
   * checked but not counted.
   */
  entries: number
  /** Bytes that were read. */
  bytes: number
  segments: SegmentInfo[]
  findings: Finding[]
  /** True if reads used the page cache, which can hide corruption on the device. */
  throughPageCache: boolean
  durationMs: number
}
/** The effect of a repair on a consumer. */
export interface RepairedConsumer {
  name: string
  /** The original checkpoint. Absent if it is unreadable or from another log. */
  checkpointIndex?: number
  /**
   * The checkpoint in the repaired log, capped at its last index. Absent if the checkpoint is unusable; the file is
   * then copied unchanged and the consumer fails until `seek()` is called.
   */
  repairedIndex?: number
  /** Why the consumer cannot resume: its checkpoint is unusable or refers to truncated entries. */
  error?: WalError
}
/** The result of `repairWal()`, or its plan in a dry run. */
export interface RepairReport {
  /** True if nothing was written. */
  dryRun: boolean
  strategy: 'truncate-at-damage' | 'salvage'
  findings: Finding[]
  /** Entries in the repaired log. */
  keptEntries: number
  /** Entries that could not be recovered. */
  lostRanges: IndexRange[]
  /** Consequences for the archive, key versions, deletions and producer sequences. Empty if there are none. */
  warnings: string[]
  /** The consumers with a checkpoint in the log, sorted by name. */
  consumers: RepairedConsumer[]
  /** Directory of the repaired log. */
  output: string
}
/** The result of a backup. */
export interface BackupReport {
  /** Directory of the copy. */
  directory: string
  firstIndex: number
  /** The last entry in the copy. */
  lastIndex: number
  /** Size of the segments, uncompressed, and of the snapshots. */
  bytes: number
  /** Segments hard-linked to the source. */
  linkedSegments: number
  /** Segments that were copied. */
  copiedSegments: number
  /** The snapshots that are damaged or left out, and the views that cannot start on the copy. Usually empty. */
  warnings: string[]
  /**
   * The names of the views and stores that cannot start on the copy, or whose snapshots could not be read. If `snapshots/`
   * itself cannot be listed, `'*'` stands for those whose names are unknown.
   */
  lostViews: string[]
  durationMs: number
}
/** Summary of a distribution. */
export interface Histogram {
  /** Number of measurements. */
  count: number
  min: number
  mean: number
  /** Median. */
  p50: number
  /** 99th percentile. */
  p99: number
  max: number
}
/** Current usage, and counters since the log was opened. */
export interface WalStats {
  entriesAppended: number
  bytesAppended: number
  commits: number
  /** Number of segment fsyncs. */
  syncs: number
  /** Bytes accepted and not yet committed. */
  pendingBytes: number
  /** Entries accepted and not yet committed. */
  pendingEntries: number
  /** Entries per commit. */
  commitEntries: Histogram
  /** Milliseconds from accepting the first entry of a commit to completing the commit. */
  commitLatencyMs: Histogram
  /** Duration of an fsync, an O_DSYNC write or a whole rotation, in milliseconds. */
  syncLatencyMs: Histogram
  /** Current number of segments. */
  segments: number
  /** Bytes in use in all segments, before compression. */
  usedBytes: number
  /** Number of pending transactions. */
  openTransactions: number
  /** Calls that have ended with `WAL_OVERLOADED`. Only on the log that `serve` and `onOwner` receive. */
  refusedCalls?: number
  /** Number of open cursors. */
  cursors: number
  /** Number of active consumers. */
  consumers: number
  rotations: number
  /** Present with `retention`: entries in the `'drop'` events since the log was opened. */
  droppedEntries?: number
  /**
   * Present in the writer of a binary file log: when `compact()` last finished without leaving a deletion for later, in
   * milliseconds since the Unix epoch. It is 0 if that has not happened since the log was opened.
   */
  compactedAt?: number
  /**
   * Present if an age limit is configured: the number of wall-clock steps detected, the size of the last one (negative:
   * backward), and apparent downtime that does not count toward segment ages yet.
   */
  clock?: { steps: number; lastStepMs: number; uncountedMs: number }
  /**
   * Followers only: entries written by a crashed writer that are hidden because their durability cannot be confirmed.
   */
  unconfirmedEntries?: number
  /** JetStream only: messages that had to be read from another replica. */
  fallbackReads?: number
}
/** The state of a log's writer, as seen from another process. */
export interface WriterInfo {
  /**
   * - `'open'`, `'paused'`, `'failed'`: the writer is alive, and this is the last status it was able to write to disk
   * - `'closed'`: there is no writer
   * - `'crashed'`: the last writer exited without closing the log
   * - `'unknown'`: the writer is starting, is on another host, or uses a custom lock
   */
  state: 'open' | 'paused' | 'failed' | 'closed' | 'crashed' | 'unknown'
  /** The process recorded in the lock file, if any. */
  pid?: number
  host?: string
}

/** One reason for which a log is unhealthy. */
export interface Problem {
  kind:
    | 'crashed'
    | 'silent'
    | 'failed'
    | 'paused'
    | 'disk-full'
    | 'max-bytes'
    | 'corrupt'
    | 'consumer'
    | 'view'
    | 'lost-view'
    | 'shipper'
    | 'hold'
    | 'other'
  /** The consumer or the archive. */
  name?: string | undefined
  /** The entry that has failed, or the first of its chunk. For a hold, the first entry that it keeps. */
  index?: number | undefined
  /** When it began, in milliseconds since the Unix epoch. */
  since?: number | undefined
  /** The code of the `WalError` that has stopped the reader or the shipper. It decides whether a restart can help. */
  code?: string | undefined
  message: string
}
