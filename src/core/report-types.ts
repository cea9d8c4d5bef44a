/** What a log tells of itself: segments, reports, counters. Part of the public contract, which types.ts is. */
import type { CorruptionKind, WalError } from './errors.js'

/** A run of consecutive entries. */
export interface IndexRange {
  /** Index of the first entry. */
  firstIndex: number
  /** Index of the last entry, inclusive; `firstIndex - 1` where there is none. */
  lastIndex: number
  /** Number of entries. */
  count: number
}
/** One file of the log. */
export interface SegmentInfo {
  /** Rises from segment to segment and is never given twice. */
  id: number
  /** Path of the file. */
  path: string
  firstIndex: number
  /** Inclusive; `firstIndex - 1` in an empty segment. */
  lastIndex: number
  entries: number
  /** Bytes in use; the file may be larger. */
  bytes: number
  /** Whether it will never change again. */
  sealed: boolean
  /** Lowest timestamp of its entries, in milliseconds since the Unix epoch. */
  firstTimestamp?: number
  /** Highest timestamp of its entries, in milliseconds since the Unix epoch. */
  lastTimestamp?: number
}
/** What opening the log found and did. */
export interface RecoveryReport {
  /** The log had been closed in order, or is new. */
  clean: boolean
  /** Bytes left out as torn; they stay in `tornSegmentPath`. */
  discardedBytes: number
  /** Index from which on entries were left out. Absent when there were none. */
  discardedFromIndex?: number
  /** The file that still holds what was left out. */
  tornSegmentPath?: string
  /** Entries that were found intact, were not proven durable, and were copied into a new segment. */
  copiedEntries: number
  /** Paths of files that were removed: unfinished ones and segments that are no longer part of the log. */
  removedFiles: string[]
  durationMs: number
}
/** How far a long call has come. */
export interface Progress {
  done: number
  total: number
  unit: 'bytes' | 'entries'
}
/** Options of `verify` and `verifyWal`. */
export interface VerifyOptions {
  signal?: AbortSignal
  onProgress?: (progress: Progress) => void
}
/** One thing that is wrong with a log. */
export interface Finding {
  /**
   * - `'torn'`: unfinished at the end, where a crash may leave it
   * - `'corrupt'`: damaged where it had been durable
   * - `'missing'`, `'duplicate'`, `'foreign'`: a segment that is not there, is there twice, belongs to another log
   * - `'gap'`: entries that a repair had to leave out
   * - `'manifest'`: damage to the file that describes the log
   * - `'checkpoint'`: the stored position of a consumer is of no use: damaged, or that of another log
   * - `'index'`: a segment that begins behind the one which says that it goes on from there
   */
  kind: CorruptionKind
  /** Path of the segment, or of the checkpoint. */
  segment?: string
  /** Byte in that file. */
  offset?: number
  /** First index concerned. */
  firstIndex?: number
  /** Last index concerned, inclusive. */
  lastIndex?: number
  /** What was found, what was expected, for a person. */
  message: string
}
/** What `verify` and `verifyWal` found. */
export interface VerifyReport {
  /** There are no findings. */
  ok: boolean
  /**
   * Entries of the log that were read and are intact. What the first segment still holds below `firstIndex` is checked like the rest and
   * not counted: it is no part of the log any more.
   */
  entries: number
  /** Bytes that were read. */
  bytes: number
  segments: SegmentInfo[]
  findings: Finding[]
  /** Whether it was read through the page cache, which may show what is not on the disk. */
  throughPageCache: boolean
  durationMs: number
}
/** What becomes of a consumer of a repaired log. */
export interface RepairedConsumer {
  name: string
  /** Index of the last entry it had processed; absent where its checkpoint cannot be read, or is that of another log. */
  checkpointIndex?: number
  /**
   * The same in the repaired log: no higher than its last entry. Absent where there is no position to carry over: its checkpoint goes
   * along as it is, and the consumer rejects until `seek()`.
   */
  repairedIndex?: number
  /** Why it cannot just go on: its checkpoint is of no use, or it has read what had been taken back before. */
  error?: WalError
}
/** What `repairWal` did, or would do. */
export interface RepairReport {
  /** Nothing was written. */
  dryRun: boolean
  strategy: 'truncate-at-damage' | 'salvage'
  findings: Finding[]
  /** Entries in the repaired log. */
  keptEntries: number
  /** Entries that could not be kept. */
  lostRanges: IndexRange[]
  /** The consumers whose position is stored in the log, by name, and where they go on in the repaired one. */
  consumers: RepairedConsumer[]
  /** Directory of the repaired log. */
  output: string
}
/** What `backup` wrote. */
export interface BackupReport {
  /** Directory of the copy. */
  directory: string
  firstIndex: number
  lastIndex: number
  bytes: number
  /** Segments that share their file with the log, by a hard link. */
  linkedSegments: number
  /** Segments that were copied. */
  copiedSegments: number
  durationMs: number
}
/** How a measured value is spread. */
export interface Histogram {
  /** Number of measurements. */
  count: number
  min: number
  mean: number
  /** Half of the values are not above this one. */
  p50: number
  /** 99 of 100 values are not above this one. */
  p99: number
  max: number
}
/** Counters since the open, and what is in use now. */
export interface WalStats {
  entriesAppended: number
  bytesAppended: number
  commits: number
  /** Syncs of a segment file. */
  syncs: number
  /** Bytes accepted and not yet committed. */
  pendingBytes: number
  /** Entries accepted and not yet committed. */
  pendingEntries: number
  /** Entries in a commit. */
  commitEntries: Histogram
  /** From the first entry of a commit being accepted to its commit, in milliseconds. */
  commitLatencyMs: Histogram
  /** Duration of a sync in milliseconds. */
  syncLatencyMs: Histogram
  /** Segments there are now. */
  segments: number
  /** Bytes in use in them. */
  usedBytes: number
  /** Transactions that are pending. */
  openTransactions: number
  /** Cursors that are open. */
  cursors: number
  /** Consumers that are active. */
  consumers: number
  rotations: number
  /** How segments are written: what the kernel does, also where it was asked for something else; 'buffered' where that is not known. */
  io: 'direct' | 'buffered'
  /**
   * With limits by age: how often since the opening the time of day was found to have been set, by how much the last time (negative:
   * back), and how many milliseconds in which the log seems to have been closed do not count yet because the clock may have been wrong.
   */
  clock?: { steps: number; lastStepMs: number; uncountedMs: number }
  /**
   * Of a follower whose writer is gone: entries that seem to be in the files and are not shown, because nothing can show that they are
   * on the device. 0 otherwise; absent in a writer.
   */
  unconfirmedEntries?: number
  /** Of a log on a cluster: how often a message that one replica did not give was had from another. Absent elsewhere. */
  fallbackReads?: number
}
