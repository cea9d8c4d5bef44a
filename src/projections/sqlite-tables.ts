import { reasonOf, WalError } from '../core/errors.js'
import type { WalInternals } from '../core/internals.js'
import { OnDeleteRule } from '../core/on-delete.js'
import type { Entry } from '../core/types/entries.js'
import { invalidOption, show, wrongType } from '../core/validate.js'
import { types } from '../util/builtins.js'
import { systemClock } from '../util/clock.js'
import { discardIfPromise } from '../util/promises.js'
import { sleep, TIME_SLICE_MS } from '../util/timers.js'
import { PositionRow } from './position-row.js'
import type { ReadModelOptions } from './read-model-options.js'
import { finishTransaction, fromDriver } from './sqlite-driver.js'

/** What has been read, and not applied yet. */
export interface Backlog<T> {
  readonly entries: Entry<T>[]
  /** The indexes at which a transaction may end. They need not be those of `entries`, which a prefix filters. */
  readonly batchEnds: number[]
}

type PragmaColumn = 'synchronous' | 'journal_mode' | 'file' | 'busy' | 'timeout' | LogColumn
type LogColumn = 'journal_size_limit' | 'log' | 'checkpointed'

const MAX_LOCK_POLL_MS = 100
/** Several times what SQLite's own write-ahead log needs if no reader is in its way. */
const SQLITE_LOG_BYTES = 32 << 20

/** A file is here from a failed sync until the commits before it have been written again. All its read models wait for that. */
const mayHaveLostPages = /* @__PURE__ */ new Set<unknown>()

/** The tables of a read model, for both `catchUp()` and `run()`. */
export class SqliteTables<T> {
  readonly #options: ReadModelOptions<T>
  readonly #onDeleteRule: OnDeleteRule
  readonly #row: PositionRow
  /** The last error with which a transaction could not begin, because another connection had the write lock. */
  #lockError: unknown

  constructor(internals: WalInternals, name: string, options: ReadModelOptions<T>) {
    this.#options = options
    const problem =
      'A read model may keep the rows of a deleted key. Pass onDelete(key) to readModel(), and delete them there'
    this.#onDeleteRule = new OnDeleteRule(internals, options, problem)

    this.#row = new PositionRow(name, options)
    if (options.onDelete !== undefined) this.#enableSecureDelete()
  }

  /** Otherwise SQLite only marks the space of a deleted row as free. Turso 0.8.4 ignores the pragma, and returns no row. */
  #enableSecureDelete(): void {
    if (fromDriver(fromDriver(this.#options.database.prepare('PRAGMA secure_delete = ON')).get())) return
    const message = 'onDelete cannot erase rows, because this database ignores PRAGMA secure_delete. Use another driver.'
    throw new WalError('WAL_UNSUPPORTED', message)
  }

  /** False if the driver does not tell. The two names are node:sqlite's and better-sqlite3's. */
  get isClosed(): boolean {
    const { isOpen, open } = this.#options.database as { isOpen?: boolean; open?: unknown }
    return (isOpen ?? open) === false
  }

  /** Async functions are not even called, because whatever follows the first await would write after the rollback. */
  assertSynchronous(): void {
    for (const name of ['apply', 'onDelete'] as const)
      if (types.isAsyncFunction(this.#options[name]))
        throw wrongType(`${name}() must be synchronous, but is an async function. Nothing was applied`)
  }

  /** Throws if a crash could corrupt the file, and so take away even what sync() has covered. */
  assertCrashSafe(): void {
    if (Number(this.#pragma('synchronous').synchronous) === 0)
      throw invalidOption(
        'run() lets retention delete the entries that the database has applied, but with synchronous = OFF, power loss can corrupt it. Set PRAGMA synchronous = NORMAL',
      )
    const mode = this.#pragma('journal_mode').journal_mode
    if ((mode === 'off' || mode === 'memory') && this.#pragma('database_list').file)
      throw invalidOption(
        `run() lets retention delete the entries that the database has applied, but with journal_mode = ${mode.toUpperCase()}, a crash can corrupt it. Set PRAGMA journal_mode = WAL`,
      )
  }

  /** On macOS, a plain fsync stops at the drive's cache. It stays on, because SQLite's own checkpoints need it too. */
  enableFullFsync(): void {
    this.#options.database.exec('PRAGMA fullfsync = ON')
  }

  /** By default, the -wal file keeps the largest size that it has ever had. */
  limitSqliteLog(): void {
    if (Number(this.#pragma('journal_size_limit')?.journal_size_limit) < 0)
      this.#options.database.exec(`PRAGMA journal_size_limit = ${SQLITE_LOG_BYTES}`)
  }

  /** The pages of the -wal file that an open query keeps SQLite from recycling. */
  pinnedPages(): number {
    try {
      const { log, checkpointed } = this.#pragma('wal_checkpoint(PASSIVE)')
      return Number(log) - Number(checkpointed)
    } catch {
      return 0 // This connection has a query open itself.
    }
  }

  position(): string | undefined {
    return this.#row.read()
  }

  /**
   * Repeats `work`, which calls commit() or sync(), while another connection has the write lock, for up to the busy
   * timeout. SQLite would wait on the event loop, and so stop the log too.
   */
  async whenUnlocked<Result>(work: () => Result): Promise<Result> {
    const startedAt = systemClock.monotonic()
    for (let delayMs = 1; ; delayMs = Math.min(2 * delayMs, MAX_LOCK_POLL_MS)) {
      try {
        return work()
      } catch (error) {
        if (error !== this.#lockError || systemClock.monotonic() - startedAt >= this.#busyTimeoutMs) throw error
      }
      await sleep(delayMs)
    }
  }

  /**
   * Applies the first batches of the backlog in one transaction, removes them from it, and returns the new position.
   * Returns undefined, and changes nothing, if the stored position is no longer `expected`.
   */
  commit(expected: string | undefined, backlog: Backlog<T>, positionAt: (index: number) => string): string | undefined {
    // A race that is already lost need not wait for the write lock.
    if (this.position() !== expected) return undefined

    return this.#inTransaction(() => {
      if (this.position() !== expected) return undefined
      const position = positionAt(applyBatches(backlog, entry => this.#apply(entry)))
      this.#row.write(position)
      return position
    })
  }

  /**
   * Makes every commit so far survive power loss. SQLite has no command that only syncs, so this commits the same
   * position again, with a sync. That covers all earlier commits, also those of other processes.
   */
  sync(): void {
    const { database } = this.#options
    const { synchronous } = this.#pragma('synchronous')
    const { file } = this.#pragma('database_list')
    // EXTRA equals FULL in WAL mode. A rollback journal needs it, or the journal can return and undo the commit.
    database.exec('PRAGMA synchronous = EXTRA')
    try {
      // Linux never writes the pages of a failed fsync again, and a hole in SQLite's log cuts off all later commits.
      if (mayHaveLostPages.has(file) && this.#withoutWaiting(() => this.#pragma('wal_checkpoint(TRUNCATE)')).busy)
        throw new Error("after a failed sync, SQLite's write-ahead log must be emptied, but a query is open")

      this.#inTransaction(() => {
        const position = this.position()
        if (position === undefined) return
        if (file) mayHaveLostPages.add(file)
        // SQLite can skip a write that changes nothing, and then syncs nothing.
        this.#row.write('')
        this.#row.write(position)
      })
      mayHaveLostPages.delete(file)
    } finally {
      database.exec(`PRAGMA synchronous = ${synchronous}`)
    }
  }

  /** Does nothing unless the journal mode is WAL. */
  emptySqliteLog(): void {
    if (!this.#pragma('wal_checkpoint(TRUNCATE)').busy) return
    const message =
      "compact() cannot empty SQLite's write-ahead log, because another connection has a query or a transaction open. Deleted rows may still be on disk. Call it again once that has ended."
    throw new WalError('WAL_TIMEOUT', message)
  }

  /** The statement is not kept, because SQLite answers some pragmas when it prepares them. */
  #pragma(text: string): Partial<Record<PragmaColumn, unknown>> {
    return this.#options.database.prepare(`PRAGMA ${text}`).get() as object
  }

  get #busyTimeoutMs(): number {
    return Number(this.#pragma('busy_timeout')?.timeout ?? 0)
  }

  #withoutWaiting<Result>(work: () => Result): Result {
    const { database } = this.#options
    const timeoutMs = this.#busyTimeoutMs
    if (timeoutMs > 0) database.exec('PRAGMA busy_timeout = 0')
    try {
      return work()
    } catch (error) {
      if (reasonOf(error).includes('database is locked')) this.#lockError = error
      throw error
    } finally {
      if (timeoutMs > 0) database.exec(`PRAGMA busy_timeout = ${timeoutMs}`)
    }
  }

  #inTransaction<Result>(work: () => Result): Result {
    const { database } = this.#options
    this.#withoutWaiting(() => database.exec('BEGIN IMMEDIATE'))
    try {
      return finishTransaction(database, work)
    } catch (error) {
      if (/disk is full|disk I\/O error/.test(reasonOf(error))) this.#tryToEmptySqliteLog()
      throw error
    }
  }

  /** SQLite recycles its -wal file only after a commit, so it never does once that file has filled the disk. */
  #tryToEmptySqliteLog(): void {
    try {
      this.#withoutWaiting(() => this.#options.database.exec('PRAGMA wal_checkpoint(TRUNCATE)'))
    } catch {
      // The caller reports the first error.
    }
  }

  #apply(entry: Entry<T>): void {
    const { database, apply, onDelete } = this.#options
    if (this.#onDeleteRule.callsOnDelete(entry))
      callInTransaction(database, 'onDelete', entry, ({ key }) => onDelete!(key!))
    if (this.#onDeleteRule.callsHandler(entry)) callInTransaction(database, 'apply', entry, apply)
  }
}

/** Applies the first batches of the backlog, and removes them from it. Returns the index at which the last one ends. */
function applyBatches<T>({ entries, batchEnds }: Backlog<T>, apply: (entry: Entry<T>) => void): number {
  // A transaction blocks the event loop and other processes, so it ends with the first batch that ends after this time.
  const deadline = systemClock.monotonic() + TIME_SLICE_MS
  let entryCount = 0
  let batchCount = 0
  for (const batchEnd of batchEnds) {
    while (entryCount < entries.length && entries[entryCount]!.index <= batchEnd) apply(entries[entryCount++]!)
    batchCount++
    if (systemClock.monotonic() >= deadline) break
  }

  entries.splice(0, entryCount)
  return batchEnds.splice(0, batchCount).at(-1)!
}

function callInTransaction<T>(
  database: object,
  name: string,
  entry: Entry<T>,
  callback: (entry: Entry<T>) => void,
): void {
  let result: unknown
  try {
    result = callback(entry)
  } catch (cause) {
    const { index, key } = entry
    throw Object.assign(new Error(`${name}() failed at ${nameOf(entry)}: ${reasonOf(cause)}`, { cause }), {
      index,
      key,
    })
  }

  if (discardIfPromise(result))
    throw wrongType(
      `${name}() must be synchronous, but returned a promise or a query that has not run, at ${nameOf(entry)}. The transaction was rolled back. With Drizzle, end each query with .run(). If a promise has written to the database since, the tables are wrong. Before you replace them, see walrus-wal/docs/guides/projections.md#rebuilding-a-view`,
    )

  // SQLite rolls back by itself after some errors, such as a full disk. If the callback has caught one, the remaining entries and
  // the position would each commit alone, without the entries before them. The two names are node:sqlite's and better-sqlite3's.
  const { isTransaction, inTransaction } = database as { isTransaction?: boolean; inTransaction?: boolean }
  if ((isTransaction ?? inTransaction) === false)
    throw wrongType(
      `${name}() ended the transaction at ${nameOf(entry)}. It must not commit, roll back or catch the errors of SQLite`,
    )
}

function nameOf({ index, key }: Entry<unknown>): string {
  return key === undefined ? `entry ${index}` : `entry ${index} of key ${show(key)}`
}
