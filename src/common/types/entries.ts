/** Public types for entries and encodings. */

/** A log entry as returned to readers. It is a plain object with own, enumerable properties. */
export interface Entry<T> {
  /** Position in the log, a safe integer. Indexes are consecutive and start at `startIndex` (default 1). */
  index: number
  /** Caller-defined non-negative safe integer, such as a Raft term. The log does not check its order. */
  term: number
  /** Milliseconds since the Unix epoch, possibly with a fraction. */
  timestamp: number
  /**
   * The decoded payload. `get()` and `getSync()` return a copy. Cursors may return a view of a larger
   * buffer; use `copy: true` for entries that you keep.
   */
  data: T
  /** CRC-32 (IEEE) of the entry, seeded with the log id and index. Backups and restores preserve it. */
  checksum: number
  /** Id of the transaction that wrote the entry (16 hex digits), if any. */
  transactionId?: string
  /** The key passed when the entry was appended, if any. */
  key?: string
  /** Position among the entries of `key`, starting at 1. Present if and only if `key` is. */
  version?: number
  /**
   * If present, this entry deletes the versions of `key` below this number, and a projection should discard what it
   * derived from them. `isDeletion()` tells whether `data` is an event.
   *
   * In the entry of `deleteKey()`, it is `version + 1`. It equals `version` in an entry with `deletes: 'earlier'`, and in
   * the first entry after a `deleteKey()`. To append such an entry to another log, see `EntryInput`.
   */
  firstVersion?: number
  /** The headers passed when the entry was appended. Absent if there were none. */
  headers?: Record<string, string>
  /**
   * Marks a correction that `newestBy` has stored: the index of the entry that it replaces.
   *
   * Another log takes such an entry only through a stream with `newestBy`, or from `copyWal()`.
   */
  replacesIndex?: number
  /**
   * In a correction, the entry that it replaces, even if the log has deleted that since.
   *
   * It is decoded at each access, and has the `checksum` 0. It is the only property that is not enumerable, so a spread
   * and `JSON.stringify()` leave the old record out.
   */
  readonly replaces?: Entry<T>
}

/** Milliseconds since the Unix epoch, a `Date`, or a `Temporal.Instant` (truncated to milliseconds). */
export type Timestamp = number | Date | { readonly epochMilliseconds: number }

/** Metadata to store with an entry. */
export interface EntryOptions {
  /**
   * The entry's term, as in Raft.
   *
   * It must be a non-negative safe integer.
   * @defaultValue The previous entry's, or 0
   */
  term?: number | undefined
  /**
   * The entry's time.
   * @defaultValue Now
   */
  timestamp?: Timestamp | undefined
  /**
   * Strings that can be read without decoding the payload.
   *
   * The UTF-8 JSON encoding plus 4 bytes counts toward `maxEntryBytes` and `maxBatchBytes`. An empty object is not
   * stored. A non-string value is a `TypeError`; a lone surrogate is `WAL_INVALID_ENTRY`.
   */
  headers?: Record<string, string> | undefined
  /**
   * The entry's key, of 1 to 255 bytes.
   *
   * The entry gets the next version of that key. A key of another length in UTF-8 fails with `WAL_INVALID_ENTRY`. The
   * key plus 9 bytes counts toward `maxEntryBytes` and `maxBatchBytes`.
   */
  key?: string | undefined
  /**
   * Deletes the key's earlier entries, or this one too.
   *
   * That is atomic with the append. Key reads then skip them; reads in log order return them until `compact()`. The
   * entry stores this as its `firstVersion`, which takes 8 bytes.
   * - `'earlier'`: all earlier entries, so that this one replaces the key's history.
   * - `'key'`: this entry too, like `deleteKey()`.
   */
  deletes?: 'earlier' | 'key' | undefined
}

/** Metadata with an optimistic concurrency check on `key`. */
export interface ConditionalEntryOptions extends EntryOptions {
  /**
   * Rejects unless the key has this version. A key without retained entries has 0.
   *
   * The comparison includes appends that are still queued, and earlier entries of the same batch.
   *
   * On a conflict, nothing is appended. The call rejects with `WAL_WRONG_EXPECTED_VERSION` once the competing entry is
   * committed. If that entry fails instead, the call rejects with its error.
   */
  expectedVersion?: number | undefined
}

/**
 * A payload with its metadata, for `appendEntries()` and streams with `input: 'entry'`.
 *
 * An entry that you have read from a log is accepted too, and gets a new index and version. If it has a `firstVersion`, it
 * also needs `deletes`, or it is rejected with `WAL_INVALID_OPTION`. To copy a whole log, use `copyWal()`.
 *
 * @example
 * ```ts
 * // Repeats a deletion, which also deletes the entries of that key that `target` has from other sources.
 * if (entry.firstVersion === undefined) await target.appendEntries([entry])
 * else await target.appendEntries([{ ...entry, deletes: isDeletion(entry) ? 'key' : 'earlier' }])
 * ```
 */
export interface EntryInput<In> extends ConditionalEntryOptions {
  /** The payload, before encoding. */
  data: In
}

/**
 * Converts payloads to and from bytes. `bytes()`, `text()`, `json()` and `structured()` are built in.
 *
 * Each payload must decode by itself, because a read can begin at any entry, and in any process. An encoder that keeps
 * state between payloads, such as a table of field names, can return wrong values after a restart.
 */
export interface Encoding<In, Out = In> {
  /** 1 to 64 bytes, stored in the log. Opening the log for writing with a different name fails with `WAL_MISMATCH`. */
  readonly name: string
  /**
   * Encodes synchronously. The log copies the result before the append call returns. If this throws or does not return
   * a `Uint8Array`, the append fails with `WAL_INVALID_ENTRY`.
   */
  encode(data: In): Uint8Array
  /**
   * Optional allocation-free form of `encode()`, used for single appends. Writes to the start of `target`, which must
   * not be retained.
   * @returns The number of bytes written, or -1 to fall back to `encode()`.
   */
  encodeInto?(data: In, target: Buffer): number
  /**
   * Decodes synchronously. No other reader sees `bytes`, so the result may contain views of them. If this throws, the read
   * fails with `WAL_INVALID_ENTRY` and the entry's index.
   */
  decode(bytes: Buffer): Out
}

/**
 * Options without an encoding. No value matches `WithEncoding`. Without it, TypeScript 7 would blame the encoding for any
 * wrong option, because it reports only the last overload. `Name` is a string that another overload takes as its encoding.
 */
export type NoEncoding<Name = never> = { encoding?: undefined } | WithEncoding<Name>

interface WithEncoding<Name> {
  encoding: Encoding<never, unknown> | Name
  [encodingMustNotBeOptional]: never
}

declare const encodingMustNotBeOptional: unique symbol

/** An entry without its payload. */
export type EntryMetadata = Omit<Entry<unknown>, 'data' | 'replaces'>

/** The subset of Standard Schema v1 that `json()` uses. Zod, Valibot and ArkType implement it synchronously. */
export interface StandardSchema<T, Out = unknown> {
  readonly '~standard': {
    readonly version: 1
    readonly vendor: string
    /** Must validate synchronously. `json()` stores its output. */
    readonly validate: (value: unknown) => unknown
    readonly types?: { readonly input: T; readonly output: Out } | undefined
  }
}
