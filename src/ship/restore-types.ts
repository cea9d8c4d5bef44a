import type { IndexRange, Progress, Timestamp } from '../core/types.js'
import type { KeySource } from './object-encoding.js'

/** Options of `restoreWal`. */
export interface RestoreOptions {
  /**
   * The log as it was at that time: up to the entry before the first one whose timestamp is later, of the segments that there were then,
   * also where a truncation or a reset took them back later. Not together with `index`. Default: the newest that was shipped.
   */
  at?: Timestamp
  /** The log up to this entry, which becomes its last. */
  index?: number
  /**
   * True: keeps what is whole where objects are missing or damaged. What is lost at the end makes the log shorter; what is lost before
   * that is declared lost, and the log is one with a new id, as `repairWal` makes it. Default false: the first such object is
   * WAL_CORRUPT with the range of its entries.
   */
  salvage?: boolean
  /** Gives the 32 bytes of the key of that name, for an archive that is encrypted. */
  key?: KeySource
  /** Requests at once. Default 6. */
  concurrency?: number
  /** How long a request may take, in milliseconds, beside a second for every 128 KiB. Default 10,000. */
  requestTimeoutMs?: number
  /** Mode of the files of the restored log, whatever the umask; directories get x where files get r. Default 0o600. */
  fileMode?: number
  signal?: AbortSignal
  /** Bytes of segments. What it throws ends the restore. */
  onProgress?: (progress: Progress) => void
  /** The FileSystem of walrus-wal/testing. Default: that of the machine. */
  fileSystem?: unknown
}

/** What `restoreWal` did. */
export interface RestoreReport {
  directory: string
  firstIndex: number
  lastIndex: number
  /** Bytes of segments, and objects that were fetched for them. */
  bytes: number
  objects: number
  /** Entries that the archive should have had, by `salvage`; empty otherwise. */
  lostRanges: IndexRange[]
  durationMs: number
}
