import type { EventEmitter } from 'node:events'
import type { WalError } from '../core/errors.js'
import type { Logger, SegmentInfo, WaitOptions } from '../core/types.js'
import type { KeySource } from './object-encoding.js'
import type { Compression } from './object-header.js'
import type { StoreRequests } from './store-caller.js'

/** Options of `shipWal`. */
export interface ShipOptions {
  /** How far the archive may be behind, in milliseconds: at most one object is stored in that time, and none while nothing is new. Default 1,000. */
  intervalMs?: number
  /**
   * Bytes of the log that retention keeps at most because they are not in the archive yet; beyond it the shipper ends with WAL_TRUNCATED,
   * after events `'held'`, and the log goes on. Only for a shipper in the writer's process; the `maxHeldBytes` of the log's own
   * retention counts too. Default 8 GiB.
   */
  maxHeldBytes?: number
  /**
   * How long retention keeps what has been shipped, in milliseconds: stores answer before what they have is on stable storage. Default
   * 5,000; give more where the store stands on the same power supply as the log.
   */
  retentionGraceMs?: number
  /** Of what is stored. `'auto'`: zstd where Node.js has it (22.15), else brotli. Default `'none'`. */
  compression?: Compression | 'auto'
  /** Encrypts what is stored, with AES-256-GCM, before it leaves the process. Default: nothing is encrypted. */
  encryption?: {
    /** What the key is called in the header of every object, in the clear: 1 to 64 bytes of UTF-8. */
    keyId: string
    /** Gives the 32 bytes of a key; asked for other names too where the archive holds objects of older keys. */
    key: KeySource
  }
  /** Bytes of segments that one object holds at most, but for a commit that is larger by itself. Default 8 MiB. */
  objectMaxBytes?: number
  /** How long a request may take, in milliseconds, beside a second for every 128 KiB. Default 10,000. */
  requestTimeoutMs?: number
  /** Is told of retries, gaps and failures. Default: silence. */
  logger?: Logger
}

/** What a shipper tells. */
export interface ShipEvents {
  /** An object was stored: its number, its size, and the entries in it (the last one below the first for none). */
  ship: [{ object: number; bytes: number; firstIndex: number; lastIndex: number }]
  /** A request failed and is made again. */
  retry: [{ call: string; error: unknown; attempt: number; delayMs: number }]
  /** Retention keeps more of the log for the archive than before. */
  held: [{ heldBytes: number; maxHeldBytes: number }]
  /**
   * These entries were removed before they were shipped: by `truncateBefore`, or by a retention that does not wait for this shipper. The
   * archive goes on behind them.
   */
  gap: [{ firstIndex: number; lastIndex: number }]
  /** The store keeps an object that nobody needs any more. */
  retained: [{ object: number; error: unknown }]
  fail: [{ error: WalError }]
  close: []
}

/** What `stats()` of a shipper tells. */
export interface ShipStats {
  status: WalShipper['status']
  shippedIndex: number
  /** Durable entries that are not in the archive yet. */
  lagEntries: number
  /** How long ago everything was, in milliseconds: no entry has waited longer. 0 where none waits. */
  lagMs: number
  /** Bytes of the log that retention keeps for the archive, when that was last looked at. */
  heldBytes: number
  /** Objects stored, and their bytes, by this shipper. */
  objects: number
  bytes: number
  /** Bytes of segments in them, before compression. */
  segmentBytes: number
  requests: StoreRequests
  /** The error of the request that is just being made again. */
  lastError?: unknown
}

/** Ships a log to an archive, until it is closed or fails. */
export interface WalShipper extends EventEmitter<ShipEvents> {
  /** `'waiting'`: a request has failed and is made again. */
  readonly status: 'shipping' | 'waiting' | 'failed' | 'closed'
  /** Everything up to this entry is in the archive. */
  readonly shippedIndex: number
  /** Why it failed. */
  readonly failure: WalError | undefined
  /** Resolves once `shippedIndex >= index`. Rejects with the failure, or WAL_CLOSED. */
  waitForShipped(index: number, options?: WaitOptions): Promise<void>
  /** Ships now what was committed before the call, and what consumers have stored. Rejects as `waitForShipped` does. */
  flush(options?: { signal?: AbortSignal }): Promise<void>
  /** For the option `retention.archive` of a log: resolves once the segment is in the archive. Rejects as `waitForShipped` does. */
  readonly archive: (segment: SegmentInfo) => Promise<void>
  stats(): ShipStats
  /**
   * Ships what is left and ends. Rejects with WAL_TIMEOUT, and has ended all the same, where that takes longer than `timeoutMs` (default
   * 10,000). The log itself stays open; a log that is closed ends its shipper in the same way.
   */
  close(options?: { timeoutMs?: number }): Promise<void>
}
