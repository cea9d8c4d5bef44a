/** Public types for appends and transactions. */
import type { ConditionalEntryOptions } from './entries.js'
import type { IndexRange } from './reports.js'

/** Options that apply to an append as a whole. */
export interface BatchOptions {
  /**
   * Rejects a sequence that is not above the stored one.
   *
   * That makes the append idempotent. `id` has 1 to 255 bytes of UTF-8. `sequence` is an unsigned 64-bit integer that
   * is committed atomically with the entries and survives retention. It must exceed the producer's previous sequence,
   * or the call rejects with `WAL_DUPLICATE` once that one is committed. Gaps are allowed, so never continue past an
   * append that failed for another reason. `contiguous: true` rejects a gap with `WAL_MISMATCH`.
   *
   * Use it only for a source that you read in order from a position. MQTT and queues can reorder their messages, so
   * give each of those a `key` and `expectedVersion: 0` instead.
   *
   * An empty batch advances the sequence too. At or below the stored sequence it resolves without any effect or check.
   * Entries at a sequence that an empty batch stored reject with `WAL_MISMATCH`, because they are not in the log.
   * An empty batch has no index, so wait for it with `sync()` or `shipper.flush()`, and not with `waitForDurable()` or
   * `waitForShipped()`. Without a producer, it changes nothing.
   *
   * Also fails with `WAL_PRODUCER_ACTIVE` while a stream uses the id, `WAL_MISMATCH` if a stream numbered its chunks
   * under the id, and `WAL_TOO_MANY_PRODUCERS` beyond 1,024 ids.
   * @see `docs/reference/semantics.md#producers`
   */
  producer?: { id: string; sequence: bigint | number; contiguous?: boolean | undefined } | undefined
  /**
   * Rejects unless `lastIndex` has this value.
   *
   * The error is `WAL_WRONG_EXPECTED_INDEX`, and nothing is appended.
   */
  expectedLastIndex?: number | undefined
  /**
   * Aborts the call.
   *
   * If already aborted, nothing is appended and the call rejects with the signal's reason. A later abort only ends the
   * wait: the entries stay queued and the call rejects with `WAL_OUTCOME_UNKNOWN`.
   * @see `docs/reference/semantics.md#cancellation-and-close`
   */
  signal?: AbortSignal | undefined
}

/** Options for `appendEntries()`. */
export interface AppendEntriesOptions extends BatchOptions {
  /**
   * Rejects unless each of these keys has its version.
   *
   * The batch need not have an entry for the key. 0 means that the key has no retained entries. A conflict is reported
   * as for `expectedVersion`. The conditions are not stored.
   */
  expectedVersions?: ReadonlyMap<string, number> | undefined
}

/** Options for `append()` and `appendBatch()`. */
export interface AppendOptions extends ConditionalEntryOptions, BatchOptions {}

/** Buffers entries in memory until `commit()` appends them atomically. */
export interface WalTransaction<In> extends AsyncDisposable {
  /** 16 random hex digits, stored in each entry as `transactionId`. */
  readonly id: string
  readonly state: 'pending' | 'committed' | 'rolled-back' | 'expired'
  /**
   * Encodes and buffers one entry.
   * @throws `WAL_TRANSACTION_CLOSED`, `WAL_TRANSACTION_EXPIRED`, `WAL_BATCH_TOO_LARGE`, or a validation error.
   */
  append(data: In, options?: ConditionalEntryOptions): void
  /**
   * Appends the entries as one batch and resolves when it is committed.
   * @throws `WAL_TRANSACTION_CLOSED`, `WAL_TRANSACTION_EXPIRED`, or the errors of `appendBatch()`. If the batch was not
   * accepted, the transaction stays pending and `commit()` can be retried.
   */
  commit(options?: BatchOptions): Promise<IndexRange>
  /**
   * Discards the buffered entries.
   * @throws `WAL_TRANSACTION_CLOSED` after `commit()`.
   */
  rollback(): void
}
