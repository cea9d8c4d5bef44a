import type { ReadableLog } from '../../common/backend/log.js'
import { WalError } from '../../common/errors.js'
import { internalsOf, type OpenConsumer, type WalInternals } from '../../common/internals.js'
import { scopeRule } from '../../common/keys.js'
import { defaultLogger } from '../../common/logger.js'
import { isLostBefore, parsePosition } from '../../common/position.js'
import type { Entry } from '../../common/types/entries.js'
import type { ReadableWal, WalBase } from '../../common/types/log.js'
import { checkOptions, objectWith, oneOf, rules, show, wrongType } from '../../common/validate.js'
import { checkName } from '../../consumers/arguments.js'
import { assertHasAcknowledged } from '../../engine/errors.js'
import { pushAll } from '../../util/arrays.js'
import { systemClock } from '../../util/clock.js'
import { settled } from '../../util/promises.js'
import { tryGet } from '../../util/try-get.js'
import { keepView } from '../projections/keep-view.js'
import { isLostView, type ViewTraces } from '../projections/lost-view.js'
import { projectRules, tablesRule } from '../projections/project-options.js'
import { explainLoss, lostViewError } from '../projections/view-errors.js'
import type { ReadModelOptions, ReadModelRunOptions } from './read-model-options.js'
import type { Restorable, RestorableView } from './restorable.js'
import { type Backlog, SqliteTables } from './sqlite-tables.js'
import { sqliteView } from './sqlite-view.js'

/**
 * SQLite writes every page that a transaction has touched, so small transactions write the same index pages again and
 * again. Entries are therefore collected up to this number. The time limits the memory that large entries take.
 */
const READ_AHEAD_ENTRIES = 4096
const READ_AHEAD_MS = 50

/** Tables in SQLite that follow a log. See {@link readModel}. */
export interface ReadModel {
  /**
   * Applies new entries as they arrive, each exactly once, and atomic batches as a whole. Call it in the process that
   * writes the log, and close the database only after it has settled. `catchUp()` works beside it, in any process.
   *
   * - It syncs the database before it lets retention delete an entry, so `synchronous = NORMAL` is safe. For macOS, it
   *   turns on SQLite's `fullfsync` for the connection.
   * - An error of `apply`, `onDelete` or SQLite is logged and retried without limit. Nothing is skipped: the view stops
   *   before the entry or atomic batch that `failedIndex` in `wal.consumers()` names.
   * - It applies a trickle of entries about every 50 ms. `catchUp()` and `wal.waitForProcessed()` do not wait for that.
   * - While another connection has the write lock, the view falls behind, and the event loop keeps running.
   * - A transaction ends with the first batch that ends after 50 ms, and the event loop runs before the next one.
   *
   * @returns Resolves when `signal` aborts, or the log is closed.
   * @throws `WAL_UNSUPPORTED` on a follower of files or a shared log (call it in `onOwner`). `WAL_INVALID_OPTION` if
   * the database has `synchronous = OFF`, or is a file with the `journal_mode` `OFF` or `MEMORY`. `WAL_CLOSED` if the
   * database is closed first, which loses nothing. `WAL_CONSUMER_ACTIVE` if the name is running.
   * The `WAL_TRUNCATED`, `WAL_MISMATCH` and TypeErrors of `catchUp()`. It also
   * rejects if the log has failed or is corrupt, if an entry cannot be decoded, or if the last checkpoint cannot be
   * stored when it stops.
   */
  run(options?: ReadModelRunOptions): Promise<void>
  /**
   * Returns the position of the tables. A read with `from: { position }`, or a feed with it as `lastEventId`, continues
   * with the first entry that they lack, or fails if that was deleted. That also holds before anything has been applied.
   * If another process applies entries too, call it in one transaction with the query that it belongs to.
   *
   * @throws `WAL_MISMATCH` if its row in `walrus_position` was removed or replaced, or the errors of SQLite.
   */
  readPosition(): string
  /**
   * Applies the entries that the database lacks, each exactly once, and atomic batches as a whole. When it resolves, the
   * database includes every entry that was acknowledged before the call. A JetStream follower can miss those of the
   * three seconds after NATS has replaced a leader that is still running.
   *
   * It can be called again after it rejects. If `apply` or `onDelete` throws, the error has the entry's `index` and `key`, and the
   * original as its `cause`. The errors of SQLite and `replay()` pass through. It rejects with `WAL_TRUNCATED` if the
   * database is of another history, as after a restore (`lost: 'after'`), or needs entries that the log no longer has
   * (`lost: 'before'`), with `WAL_MISMATCH` if its row in `walrus_position` was removed or replaced, and with
   * `WAL_NO_SPACE` while a long query keeps SQLite's -wal file larger than the free space.
   */
  catchUp(): Promise<void>
  /**
   * Catches up, and empties SQLite's own write-ahead log, which has copies of the rows that `onDelete` has deleted. Call
   * it on the same schedule as the log's `compact()`. With `onDelete`, it also empties `sqlite_stat4`, to which `ANALYZE`
   * copies indexed values.
   *
   * It waits for up to the busy timeout while another connection has a transaction or a query open, and then rejects
   * with `WAL_TIMEOUT`. Meanwhile, appends continue, and the log's read models wait.
   * It also rejects as `catchUp()` does.
   */
  compact(): Promise<void>
}

/**
 * Keeps a read model in SQLite. `run()` keeps it current, and makes retention wait for it. Call `catchUp()` before a
 * query that must include the latest writes. Any number of processes may share one database, if each has SQLite 3.51.3
 * or later. Earlier versions can corrupt it: https://sqlite.org/wal.html#walresetbug.
 *
 * On JetStream, each host has its own database, which a follower keeps current while the host is a standby.
 *
 * @param name Identifies the position in the database. It is also the consumer of `run()`, which holds back retention
 * until `deleteConsumer()`, and serves `health()`, the metrics and `wal.waitForProcessed()`.
 * No other consumer of the log may have this name, because `run()` would move its checkpoint.
 * @throws `WAL_MISMATCH` if the name has applied entries with other `tables` or another `keyPrefix`, or if a table is
 * missing, belongs to another name, or has rows when this name takes it. `WAL_UNSUPPORTED` for `onDelete` if the driver
 * ignores `secure_delete`, for a virtual table that cannot be checked for rows, and for a JetStream log with `retention`.
 * `WAL_INVALID_OPTION`, TypeError if `wal` is not a log or the driver is asynchronous, or the errors of SQLite.
 * @example
 * ```ts
 * const insert = database.prepare('INSERT INTO orders VALUES (?, ?)')
 * const model = readModel(wal, 'orders', { database, tables: ['orders'], apply: ({ key, data }) => insert.run(key, data.cents) })
 * await model.run({ signal })
 * ```
 */
export function readModel<T>(wal: ReadableWal<T>, name: string, options: ReadModelOptions<T>): ReadModel {
  const internals = typeof wal === 'object' && wal !== null ? internalsOf(wal) : undefined
  if (internals === undefined) throw wrongType(`readModel() expects a log opened by walrus-wal, got ${show(wal)}`)
  checkName('readModel()', name)
  checkOptions('readModel()', options, {
    database: { ...objectWith('exec', 'prepare'), required: true },
    tables: tablesRule,
    apply: { ...rules.function, required: true },
    keyPrefix: scopeRule,
    undo: rules.function,
    onDelete: rules.function,
    from: oneOf('start'),
    skipGaps: rules.boolean,
  })
  const isPerHost = internals.log.spansHosts
  if (isPerHost) refuseRetention(internals)
  const copied = { ...options }
  const tables = new SqliteTables(internals, name, copied)
  const barrier = internals.shared ?? (wal as WalBase<T>)
  const model = new CatchUp(internals, barrier, tables, copied)

  // A run that has started may miss a newer entry, so callers share the next one.
  let running: Promise<unknown> = Promise.resolve()
  let next: Promise<void> | undefined
  const catchUp = () => {
    next ??= running.then(() => {
      next = undefined
      return model.catchUp()
    })
    running = settled(next)
    return next
  }

  const openConsumer: OpenConsumer<T> = isPerHost
    ? internals.consumers.declareLocal(name)
    : consumerOptions => wal.consumer(name, consumerOptions)

  let isNewName = tables.isNew && !isPerHost
  async function run(runOptions: ReadModelRunOptions = {}): Promise<void> {
    const { signal, stallTimeoutMs } = projectRules()
    checkOptions('run()', runOptions, { signal, stallTimeoutMs })
    assertWriter(internals!)
    // A shutdown that overtakes the start may have closed the database too.
    if (runOptions.signal?.aborted) return

    const { keyPrefix, from, skipGaps } = copied
    const viewOptions = { ...runOptions, ...(keyPrefix !== undefined && { keyPrefix }), from, skipGaps }
    const stored = sqliteView(tables)
    const sync = () => stored.sync!().then(() => model.recordStart())
    const view = { ...stored, ...(isPerHost && { sync }), earlierStart: () => model.earlierStart() }
    if (isNewName) reportExistingCheckpoint(internals!, name)
    isNewName = false
    await keepView(openConsumer, view, { ...viewOptions, chunkMaxEntries: READ_AHEAD_ENTRIES })
  }

  const restorable: RestorableView = {
    name,
    wal: internals,
    keyPrefix: copied.keyPrefix ?? '',
    mayStartLater: copied.from === 'start',
    hasOnDelete: copied.onDelete !== undefined,
    readPosition: async () => model.position(),
    catchUp: (source: WalInternals<T>, startIndex, onCommit) =>
      new CatchUp(source, barrier, tables, { ...copied, startIndex, onCommit, isCopy: source !== internals }).catchUp(),
    isRestoring: () => tables.isRestoring(),
    finishRestore: () => tables.finishRestore(),
    checkName(writer) {
      if (isNewName && reportExistingCheckpoint(writer, name)) isNewName = false
    },
    confirmName() {
      isNewName = false
    },
  }
  const methods: ReadModel & Restorable = {
    run,
    catchUp,
    readPosition: () => tables.position() ?? internals.history.positionAt(model.firstIndex() - 1),
    compact: () => catchUp().then(() => tables.compact()),
    asRestorable: () => restorable,
  }
  return methods
}

/**
 * Returns whether it has warned. It cannot refuse, because another consumer's checkpoint looks the same as that of a
 * database that was lost.
 */
function reportExistingCheckpoint({ log, consumers, logger = defaultLogger }: WalInternals, name: string): boolean {
  // An unusable checkpoint has no place to go back to.
  const index = tryGet(() => consumers.checkpointIndex(name, undefined))
  if (!index) return false
  const error = `That is expected if its database was replaced. If another consumer has this name, it will miss entries: stop the program, rename the read model, and call seek(${index + 1}) on that consumer once. See walrus-wal/docs/guides/sqlite.md#names-and-tables`
  logger.warn({ log: log.name, consumer: name, error }, 'a new read model takes over an existing checkpoint')
  return true
}

/** On JetStream, each host has its own file, so the next writer may need the whole log. */
function refuseRetention({ log }: WalInternals): void {
  if (!log.hasRetention) return
  // The program may go on after this error, as it does when onOwner throws.
  log.retention?.disable?.()
  const message = `readModel() does not support 'retention' on JetStream, because the next writer's database may need every entry. Retention of ${log.name} is now off until the log is reopened. Open it without that option on every host, or keep the view in a database server with project().`
  throw new WalError('WAL_UNSUPPORTED', message)
}

function assertWriter({ log }: WalInternals): void {
  if (log.follower === undefined || log.spansHosts) return
  const message = `run() needs the writer of ${log.name}, because retention waits for no other process. With a shared log, call readModel(owned, name, options).run({ signal }) in onOwner. On a follower, call catchUp(), and call run() for the same database file in the process that writes the log.`
  throw new WalError('WAL_UNSUPPORTED', message)
}

interface CatchUpOptions<T> extends ReadModelOptions<T> {
  /** Replaces `from`. */
  startIndex?: number
  /** Gets the index of each new position. Throwing ends the call. */
  onCommit?: (index: number) => void
  /** Whether the entries come from a copy of the view's log. See `RestorableView`. */
  isCopy?: boolean
}

/**
 * Processes do not coordinate. Each reads ahead of the stored position, and the transaction that applies its entries
 * first checks that the position is still the same. A process that loses this race starts over from the new position.
 */
class CatchUp<T> {
  readonly #log: ReadableLog<T>
  readonly #history: WalInternals['history']
  readonly #consumers: WalInternals['consumers']
  readonly #shared: WalInternals['shared']
  readonly #barrier: { catchUp(): Promise<unknown> }
  readonly #options: CatchUpOptions<T>
  readonly #tables: SqliteTables<T>
  /** A temporary database is meant to be empty at each start, so a record would be that of another database. */
  readonly #usesStartRecord: boolean
  /** Whether the log has yet to learn that this view has entries. A restore records the start itself. */
  #mustRecordStart: boolean
  /** The index after which the view begins. It is 0 if the database was not empty, because totals must never be low. */
  #startAfter = 0

  constructor(
    internals: WalInternals<T>,
    barrier: { catchUp(): Promise<unknown> },
    tables: SqliteTables<T>,
    options: CatchUpOptions<T>,
  ) {
    this.#log = internals.log
    this.#history = internals.history
    this.#consumers = internals.consumers
    this.#shared = internals.shared
    this.#barrier = barrier
    this.#tables = tables
    this.#options = options
    this.#usesStartRecord = !tables.file.isTemporary
    this.#mustRecordStart = options.from === 'start' && options.startIndex === undefined && this.#usesStartRecord
  }

  catchUp(): Promise<void> {
    return this.#mustRecordStart ? this.#applyAll().then(() => this.recordStart()) : this.#applyAll()
  }

  /**
   * A view that only calls catchUp(), or is on JetStream, has no checkpoint in the log, so it would look new if its database
   * were lost. The record comes after the first rows. Otherwise, a view that is still empty could be taken for a lost one.
   */
  async recordStart(): Promise<void> {
    if (!this.#mustRecordStart || (await this.position()) === undefined) return
    const { viewStarts } = this.#shared?.owned()?.consumers ?? this.#consumers
    const { name } = this.#tables
    try {
      if ((await viewStarts.load(name)) === undefined) await viewStarts.record(name, this.#startAfter)
      this.#mustRecordStart = false
    } catch {
      // A full disk must not fail a query. The next call tries again.
    }
  }

  async #applyAll(): Promise<void> {
    this.#tables.assertSynchronous()
    const log = this.#log

    let goal = Infinity
    let { erasures } = log
    for (;;) {
      // Read before the barrier, so that this process has seen every entry that the position covers.
      const position = await this.position()
      const index = parsePosition(position ?? '')?.index
      const view = { name: this.#tables.name, log, call: 'catchUp()', index, from: this.#options.from } as const
      await this.#barrier.catchUp()
      assertHasAcknowledged(log)
      if (position !== undefined && !this.#history.isValidPosition(position))
        throw explainLoss(view, { lost: 'after', index })

      // The goal is kept, so the call ends although the log keeps growing and other processes win every race. It rises only
      // if a value may be gone whose replacement is beyond the goal: after compact(), or while the start can still move.
      goal = erasures === log.erasures && index !== undefined ? Math.min(goal, log.committedIndex) : log.committedIndex
      erasures = log.erasures
      const from = index === undefined ? this.firstIndex() : index + 1
      if (index === undefined && from > 1 && (await this.#isLost(from))) {
        // Its first run may have begun in the meantime.
        if ((await this.position()) !== position) continue
        throw lostViewError(view)
      }
      if (index === undefined) this.#startAfter = from - 1
      if (from > goal) return
      if (from < log.firstIndex) {
        // Another process may have applied the missing entries, and then truncated them.
        if ((await this.position()) !== position) continue
        throw explainLoss(view, { lost: 'before', index: from, firstIndex: from, lastIndex: log.firstIndex - 1 })
      }

      if (this.#options.isCopy) await this.#tables.beginRestore()
      if ((await this.#applyFrom(from, position)) && erasures === log.erasures) return
    }
  }

  position(): Promise<string | undefined> | string | undefined {
    return this.#tables.file.whenReadable(() => this.#tables.position())
  }

  /** A restore knows where the view has started. */
  async #isLost(from: number): Promise<boolean> {
    if (this.#options.startIndex !== undefined) return false
    const start = await this.#recordedStart(from)
    // There, a checkpoint can only be one that copyWal() has left.
    const positions = this.#log.spansHosts ? [] : await this.#consumers.storedPositions()
    const checkpoint = positions.find(({ name, isProjection }) => name === this.#tables.name && isProjection)
    return isLostView(from, { start, hasProgress: checkpoint !== undefined && checkpoint.index > 0 })
  }

  /** See `View.earlierStart`. The position is read last, because the record follows the first rows. */
  async earlierStart(): Promise<ViewTraces['start']> {
    this.#startAfter = this.firstIndex() - 1
    const start = await this.#recordedStart(this.firstIndex())
    return start !== undefined && (await this.position()) === undefined ? start : undefined
  }

  /** It does not matter to a view that gets every entry. */
  async #recordedStart(from: number): Promise<ViewTraces['start']> {
    if (from === 1 || !this.#usesStartRecord) return undefined
    return await this.#consumers.viewStarts.load(this.#tables.name)
  }

  /** Where an empty database starts. A `startIndex` proves nothing, because a copy of a trimmed log has one too. */
  firstIndex(): number {
    return this.#options.startIndex ?? (this.#options.from === 'start' ? this.#log.firstIndex : 1)
  }

  /** Applies the committed entries. Resolves with false if another process or a truncation has interfered. */
  async #applyFrom(from: number, startPosition: string | undefined): Promise<boolean> {
    const log = this.#log
    const to = log.committedIndex
    const end = this.#history.positionAt(to)
    let position = startPosition
    const entries: Entry<T>[] = []
    const backlog: Backlog<T> = { entries, entryAt: i => entries[i]!, batchEnds: [] }
    const onBatchEnd = (index: number) => backlog.batchEnds.push(index)

    const { keyPrefix, skipGaps } = this.#options
    const cursor = log.cursor({ live: false, from, to, keyPrefix, skipGaps, onBatchEnd })
    try {
      // Otherwise, power loss could leave the database ahead of a log that does not sync every commit.
      if (log.durableIndex < to) await log.writer?.syncCommitted()

      let readUntil = systemClock.monotonic() + READ_AHEAD_MS
      for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) {
        pushAll(entries, chunk)
        const isLast = chunk.lastIndex === to
        // A batch that truncateAfter() has cut has no marked end.
        if (isLast && backlog.batchEnds.at(-1) !== to) backlog.batchEnds.push(to)
        if (!isLast && backlog.entries.length < READ_AHEAD_ENTRIES && systemClock.monotonic() < readUntil) continue

        while (backlog.batchEnds.length > 0) {
          position = await this.#tables.file.whenUnlocked(() => {
            if (!this.#history.isValidPosition(end)) return undefined
            return this.#tables.commit(position, backlog, index => this.#history.positionAt(index))
          })
          if (position === undefined) return false
          this.#options.onCommit?.(this.#history.parse(position).index)
        }
        readUntil = systemClock.monotonic() + READ_AHEAD_MS
      }
      return position === end
    } catch (error) {
      // The next round finds out whether the truncation has removed entries that the database includes.
      if (error instanceof WalError && error.lost === 'after' && !this.#history.isValidPosition(end)) return false
      // It also finds out whether the database still needs the entries that were removed during the read.
      if (isLostBefore(error) && (from < log.firstIndex || (await this.position()) !== position)) return false
      throw error
    } finally {
      cursor.close()
    }
  }
}
