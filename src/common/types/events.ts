/** Public types for the events of a log. */
import type { WalError } from '../errors.js'
import type { SegmentInfo } from './reports.js'

/**
 * Log events and their arguments. Listeners run after the related promises settle. An exception in a listener is
 * rethrown asynchronously and does not affect the log. Each event is also published, with `directory`, on a
 * `node:diagnostics_channel` such as `walrus:commit`.
 */
export interface WalEvents {
  /** Entries were committed. `durationMs` is measured from the acceptance of the first entry; followers omit it. */
  commit: [{ firstIndex: number; lastIndex: number; bytes: number; durationMs?: number }]
  /** The active segment was sealed and a new one opened. */
  rotate: [{ sealed: SegmentInfo; opened: SegmentInfo }]
  /** A segment file was deleted. */
  remove: [{ segment: SegmentInfo; reason: 'retention' | 'truncate' }]
  /** The log was truncated. The indexes give the remaining range. */
  truncate: [{ firstIndex: number; lastIndex: number; side: 'before' | 'after' | 'reset' }]
  /** A write (`attempt` 0) or a retry (1, 2, ...) failed because the disk or `retention.maxBytes` is full. */
  pause: [{ error: WalError; attempt: number }]
  /** Writes resumed after a pause. */
  resume: []
  /** A write or fsync failed. The log accepts no more entries. */
  fail: [{ error: WalError }]
  /** Uncommitted bytes and queued commits fell to half of their limits after backpressure, or a tail truncation has ended. */
  drain: []
  /** Retention is keeping segments for a reader. A full log repeats it at each attempt to make room. */
  held: [HeldInfo]
  /** With `whenFull: 'drop-oldest'`, retention deleted entries that were still needed. */
  drop: [DropInfo]
  /** The wall clock stepped. Emitted only if an age limit is configured. */
  clock: [ClockStepInfo]
  /** JetStream only: a message had to be read from another replica. */
  fallbackRead: [FallbackReadInfo]
  /** The log is closed. Its shippers may still be uploading, so await `close()` before you exit. */
  close: []
}

/**
 * Payload of the `'clock'` event, emitted if an age limit is configured. The wall clock stepped by `stepMs` (negative:
 * backward), which is excluded from segment ages. If `counted` is true, an earlier apparent step was confirmed as real
 * downtime and now counts.
 */
export interface ClockStepInfo {
  stepMs: number
  whileOpen: boolean
  counted: boolean
}

/** Payload of the `'held'` event: a consumer keeps segments beyond a limit, or holds half of the available space. */
export interface HeldInfo {
  /** The name of the consumer, or `'archive'` for a shipper. */
  consumer: string
  /** Measured like `retention.maxBytes`. It includes index files, so it can exceed the `heldBytes` of `consumers()`. */
  heldBytes: number
  /** The size at which `whenFull` applies: `retention.maxBytes`, or less if the disk would be full first. */
  maxBytes: number
}

/** Payload of the `'drop'` event: the range of deleted entries that were still needed. */
export interface DropInfo {
  firstIndex: number
  lastIndex: number
  /** The consumers whose stored position was before `lastIndex`. A shipper appears as `'archive'`. */
  consumers: string[]
}

/** Payload of the JetStream `'fallbackRead'` event: a missing or corrupt message was read from another replica. */
export interface FallbackReadInfo {
  /** Stream sequence of the message. */
  seq: number
  /** Index of its first entry. */
  firstIndex: number
  /** Index of its last entry. */
  lastIndex: number
}
