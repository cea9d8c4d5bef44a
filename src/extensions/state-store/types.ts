import type { EventEmitter } from 'node:events'
import type { ConsumerOptions, FailedEntry } from '../../core/types/consumers.js'
import type { ConditionalEntryOptions, Entry } from '../../core/types/entries.js'
import type { ReadableWal, Wal } from '../../core/types/log.js'
import type { WaitOptions } from '../../core/types/reading.js'
import type { BackupReport, CompactReport } from '../../core/types/reports.js'

/** The values and results of a store without type arguments. */
// biome-ignore lint/suspicious/noExplicitAny: with `unknown`, a typed output could not be passed without naming its type again.
export type Untyped = any

/** A value of the state, which is read-only at every level. Arrays have their own case so that a type can be recursive. */
type Frozen<T> = unknown extends T
  ? T
  : T extends string | number
    ? T
    : T extends readonly (infer Item)[]
      ? Item[] extends T
        ? readonly Frozen<Item>[]
        : FrozenFields<T>
      : FrozenFields<T>
type FrozenFields<T> = { readonly [Field in keyof T]: Frozen<T[Field]> }

type KeyOf<State> = keyof State & string
/** Those of the key types that match `Pattern`, or that include it. */
type Matching<Key, Pattern> = Key extends Pattern ? Key : Pattern extends Key ? Key : never
type OrElse<T, Fallback> = [T] extends [never] ? Fallback : T
type KeyWith<State, Prefix extends string> = Extract<
  OrElse<Matching<KeyOf<State>, `${Prefix}${string}`>, KeyOf<State>>,
  keyof State
>

/**
 * Selects keys, which compare as strings. The bounds, `reverse` and `limit` mean what they do in abstract-level. Bounds are
 * whole keys, so `lte: 'due/5'` does not include `'due/5/id'`, and they keep their sides with `reverse`.
 */
export interface KeyRange<Prefix extends string = string> {
  /** Only keys that start with this, within the bounds. Undefined is refused, because it would select every key. */
  prefix?: Prefix
  /** Only keys above this one. Ignored if `gte` is set. */
  gt?: string | undefined
  /** Only this key and those above it. */
  gte?: string | undefined
  /** Only keys below this one. Ignored if `lte` is set. */
  lt?: string | undefined
  /** Only this key and those below it. */
  lte?: string | undefined
  /** Starts at the highest key. Default: false. */
  reverse?: boolean | undefined
  /** The most keys to return. Default: all, as with `Infinity` or -1. */
  limit?: number | undefined
}

/** The synchronous reads of a store and of a transaction. Values are frozen. */
interface StateReader<State> {
  /** Returns the value of `key`, or undefined if it has none. */
  get<Key extends KeyOf<State>>(key: Key): Frozen<State[Key]> | undefined
  /** Whether `key` has a value. */
  has(key: KeyOf<State>): boolean
  /**
   * Returns a new array of the keys with a prefix or in a range, sorted like `Array.prototype.sort()`. It costs as much as
   * the keys that it returns, however many others there are. Without an argument, it returns all keys. An undefined
   * argument or `prefix` throws `WAL_INVALID_OPTION`, so that a missing id cannot list everyone's keys.
   */
  keys<Prefix extends string = ''>(range?: Prefix | KeyRange<Prefix>): KeyWith<State, Prefix>[]
  /** Like `keys()`, with the value of each key. Without an argument, they come in no particular order. */
  entries<Prefix extends string = ''>(
    range?: Prefix | KeyRange<Prefix>,
  ): [key: KeyWith<State, Prefix>, value: Frozen<Required<State>[KeyWith<State, Prefix>]>][]
}

/**
 * The `tx` of `update()` and `process()`. Its reads include its own changes and those of all earlier transactions. Once
 * the transaction has ended, every method throws `WAL_TRANSACTION_CLOSED`.
 */
export interface StateTransaction<State = Record<string, Untyped>, Result = Untyped> extends StateReader<State> {
  /**
   * Sets `key` to a plain JSON value, and freezes that value and everything in it.
   * @throws `WAL_INVALID_ENTRY` for anything that JSON would change, such as undefined, NaN, a Date or a Map.
   * `WAL_ENTRY_TOO_LARGE` beyond the changelog's `maxEntryBytes`.
   */
  set<Key extends KeyOf<State>>(key: Key, value: Frozen<State[Key]>): void
  /** Removes `key`, if it exists. Its old values stay in the files until `compact()`. */
  delete(key: KeyOf<State>): void
  /**
   * Encodes a result, which is appended to `output` when the transaction commits. If this throws, the transaction fails
   * even if the error is caught.
   * @throws `WAL_INVALID_OPTION` without `output`, `WAL_INVALID_ENTRY`, `WAL_ENTRY_TOO_LARGE`, `WAL_BATCH_TOO_LARGE`,
   * `WAL_WRONG_EXPECTED_VERSION`.
   */
  emit(data: Result | Frozen<Result>, options?: ConditionalEntryOptions): void
}

/** Options of `openStateStore()`. */
export interface StateStoreOptions<Result = Untyped> {
  /** The log that `tx.emit()` appends to. Once the store has emitted a result, it opens only with this log. */
  output?: Wal<unknown, Result> | undefined
  /**
   * Opens a changelog that has lost entries, for example in `repairWal()`. Keys can then be missing or have older values.
   * @defaultValue false, which rejects with `WAL_CORRUPT` or `WAL_TRUNCATED`
   */
  skipGaps?: boolean | undefined
}

/** Options of {@link StateStore.process}. */
export interface ProcessOptions<T = unknown, State = Record<string, Untyped>, Result = Untyped>
  extends Omit<ConsumerOptions<T>, 'from'> {
  /**
   * The index at which a name starts for the first time. Required unless the input's `firstIndex` is 1, and if the
   * store reads the same entries under another name. Pass a constant, because a crash can come before it is stored.
   * It is refused with `WAL_MISMATCH` if the store has no position for the name, but the input has its checkpoint
   * anywhere else than at `from - 1`.
   * @defaultValue 1
   */
  from?: number | undefined
  /**
   * Ends the run. A transaction that has begun is still committed. On a full log, `process()` resolves before that, and
   * the name stays in use until the commit.
   */
  signal?: AbortSignal | undefined
  /** The most bytes of input in one transaction, which also ends after about 50 ms. Default: 1 MiB. */
  chunkMaxBytes?: number | undefined
  /** Never ends a transaction inside an atomic batch of the input. Default: true. */
  wholeBatches?: boolean | undefined
  /**
   * Removes what the step has derived from a key of the input, with `tx.delete()` and
   * `tx.emit(data, { key, deletes: 'key' })`. It runs before the step for every entry with a `firstVersion` within
   * `keyPrefix`, whatever the other filters say. So if a deleted key is used again, it runs a second time, at the key's
   * first new entry, and also removes what `update()` has set in between. If it throws, the run stops.
   * @defaultValue None. The step then also gets the entries of `deleteKey()`, and the first deletion logs a warning.
   */
  onDelete?: ((key: string, tx: StateTransaction<State, Result>) => void) | undefined
  /**
   * Runs in place of a step or a filter that has thrown, or whose result the output refuses. Their changes and results are
   * taken back. What it sets or emits commits once, with the position, and the rest of an atomic batch still takes effect.
   * An entry that cannot be decoded, validated or upcast has `bytes` instead of `data`. Throw to stop the run.
   *
   * It is not called for a full log, or for results that together exceed a batch of the output.
   * @defaultValue None, which stops the run.
   */
  onError?: ((error: unknown, entry: FailedEntry<T>, tx: StateTransaction<State, Result>) => void) | undefined
}

/** The events of a state store. */
export interface StateStoreEvents {
  /**
   * Emitted for each commit that has set or deleted keys, once `get()` shows it, and until `close()` is called. `keys` are
   * in no particular order. The error of a listener is logged.
   */
  change: [keys: readonly string[]]
}

/**
 * A durable map. Its reads return the committed state. They throw once the store is closed (`WAL_CLOSED`) or has failed.
 * Inside one of its transactions, every method throws a TypeError: use `tx` there.
 */
export interface StateStore<State = Record<string, Untyped>, Result = Untyped>
  extends StateReader<State>,
    EventEmitter<StateStoreEvents>,
    AsyncDisposable {
  /**
   * Runs a synchronous function as one transaction, after all earlier ones. Resolves with its return value once its
   * changes and results are durable. Concurrent transactions without results share an fsync.
   * @throws The function's error, the error with which the output refuses the results, `WAL_NO_SPACE` or `WAL_CLOSED`:
   * nothing has changed. After `WAL_FAILED` or `WAL_OUTCOME_UNKNOWN`, the transaction may or may not be stored.
   */
  update<Value>(change: (tx: StateTransaction<State, Result>) => Value): Promise<Value>
  /**
   * Runs the consumer `name` of `input`, so that each entry takes effect once. `step` must be synchronous. It runs again
   * if its transaction was not committed, so it should change nothing but `tx`. Resolves when the store or the input is
   * closed, or `signal` aborts, also if it already has. A call that is refused fails `health()` until that name starts.
   * @throws If `step` throws, an error with the entry's `index` and `key`, and the original as its `cause`. Everything
   * before that entry's batch is committed. `WAL_TRUNCATED` if the input no longer matches the stored position,
   * `WAL_MISMATCH` for a changed name or `keyPrefix` or an outdated `from`, `WAL_CONSUMER_ACTIVE`, or the error with which
   * the store has failed. It also rejects if it ends before `from` is stored, for example with `WAL_NO_SPACE`.
   */
  process<T>(
    input: ReadableWal<T>,
    name: string,
    step: (entry: Entry<T>, tx: StateTransaction<State, Result>) => void,
    options?: ProcessOptions<T, State, Result>,
  ): Promise<void>
  /**
   * Erases overwritten and deleted values from the changelog's files. The store frees disk space without it. If the
   * report has `heldBy`, a shipper, consumer or backup still needs old values: call it again later. Those that were
   * replaced up to the changelog's entry `compactedIndex` are gone.
   *
   * On JetStream, it only keeps old values out of a later copy, and `compactedIndex` is 0. They stay in the servers' files
   * until you copy the changelog and delete the original. See docs/reference/jetstream.md#erasing-personal-data.
   * @throws The errors of `Wal.compact()`.
   */
  compact(): Promise<CompactReport>
  /**
   * Copies the store's logs, as of one transaction, into the new `directory`: `changelog`, `output`, and `input-<name>` for
   * each open log that was passed to `process()`. Transactions wait only until the copies have begun. The directory appears once
   * all are complete. A crash can leave one whose name ends in `.tmp`, which is no backup.
   *
   * Resolves with a report for each log, in that order. The first has a warning for an input that is left out because it is
   * a follower or a shared log, and if the store has positions but no open input.
   * @throws The errors of `Wal.backup()`, or `WAL_CLOSED` if the store is closed before the copies have begun.
   */
  backup(directory: string, options?: Pick<WaitOptions, 'signal'>): Promise<BackupReport[]>
  /**
   * Ends `process()` and finishes the transactions that were requested, but not an input's backlog. It does not wait for
   * disk space. The logs stay open. Idempotent.
   */
  close(): Promise<void>
}
