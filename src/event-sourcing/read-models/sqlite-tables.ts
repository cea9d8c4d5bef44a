import { adviceFor, refusedResult } from '../../common/callbacks.js'
import { isDeletion } from '../../common/deletions.js'
import { reasonOf, WalError } from '../../common/errors.js'
import type { WalInternals } from '../../common/internals.js'
import { defaultLogger } from '../../common/logger.js'
import type { Entry } from '../../common/types/entries.js'
import { assertCanUndo } from '../../common/undo.js'
import { findUnfinishedWork, type WorkKind } from '../../common/unfinished-work.js'
import { show, wrongType } from '../../common/validate.js'
import { types } from '../../util/builtins.js'
import { systemClock } from '../../util/clock.js'
import { TIME_SLICE_MS } from '../../util/timers.js'
import { PARTIAL_BUILD } from '../projections/view-errors.js'
import { PositionRow } from './position-row.js'
import type { ReadModelOptions } from './read-model-options.js'
import { hasOpenTransaction } from './sqlite-driver.js'
import { SqliteFile } from './sqlite-file.js'

/** What has been read, and not applied yet. */
export interface Backlog<T> {
  readonly entries: { readonly index: number }[]
  /** The decoded form of `entries[i]`. */
  entryAt(i: number): Entry<T>
  /** The indexes at which a transaction may end. They need not be those of `entries`, which a prefix filters. */
  readonly batchEnds: number[]
}

const WAL_GROWTH = 'Another connection has a long query or transaction open. The space is given back when that ends'

/** The tables of a read model, for both `catchUp()` and `run()`. */
export class SqliteTables<T> {
  readonly name: string
  readonly file: SqliteFile
  readonly #options: ReadModelOptions<T>
  readonly #internals: WalInternals
  readonly #row: PositionRow

  constructor(internals: WalInternals, name: string, options: ReadModelOptions<T>) {
    this.name = name
    this.#options = options
    this.#internals = internals

    const { log, logger = defaultLogger } = internals
    this.#row = new PositionRow(name, options, log)
    this.file = new SqliteFile(options.database, log, fields =>
      logger.warn({ log: log.name, consumer: name, ...fields, error: WAL_GROWTH }, "SQLite's -wal file keeps growing"),
    )
    if (options.onDelete !== undefined) this.file.enableSecureDelete()
  }

  /** Async functions are not even called, because whatever follows the first await would write after the rollback. */
  assertSynchronous(): void {
    for (const name of ['apply', 'undo', 'onDelete'] as const)
      if (types.isAsyncFunction(this.#options[name]))
        throw wrongType(`${name}() must be synchronous, but is an async function. Nothing was applied`)
  }

  /** Whether the database has learned of this read model only now. */
  get isNew(): boolean {
    return this.#row.wasCreated
  }

  position(): string | undefined {
    return this.#row.read()
  }

  /**
   * Applies the first batches of the backlog in one transaction, removes them from it, and returns the new position.
   * Returns undefined, and changes nothing, if the stored position is no longer `expected`.
   */
  commit(expected: string | undefined, backlog: Backlog<T>, positionAt: (index: number) => string): string | undefined {
    // A race that is already lost need not wait for the write lock.
    if (this.position() !== expected) return undefined

    this.file.assertRoom()

    const applied = this.file.transaction(() => {
      if (this.position() !== expected) return undefined
      const counts = applyBatches(backlog, entry => this.#apply(entry))
      const position = positionAt(backlog.batchEnds[counts.batchCount - 1]!)
      this.#row.write(position)
      return { ...counts, position }
    })
    if (applied === undefined) return undefined
    if (expected === undefined) this.#reportPartialBuild()

    // Only now, because a COMMIT that has met a lock is repeated with the same backlog.
    backlog.entries.splice(0, applied.entryCount)
    backlog.batchEnds.splice(0, applied.batchCount)
    return applied.position
  }

  /** On JetStream, no checkpoint tells a new view from a lost file, whose totals would differ from those of other hosts. */
  #reportPartialBuild(): void {
    const { log, logger = defaultLogger } = this.#internals
    if (log.spansHosts && this.#options.from === 'start' && log.firstIndex > 1)
      logger.error({ log: log.name, consumer: this.name, firstIndex: log.firstIndex }, PARTIAL_BUILD)
  }

  /** Makes every commit so far survive power loss. */
  sync(): void {
    this.file.sync(() => {
      const position = this.position()
      if (position === undefined) return
      // SQLite can skip a write that changes nothing, and then syncs nothing.
      this.#row.write('')
      this.#row.write(position)
    })
  }

  /** Removes the copies that SQLite keeps of deleted rows. */
  async compact(): Promise<void> {
    const areSamplesDone = this.#options.onDelete === undefined || (await this.file.deleteIndexSamples())
    if (areSamplesDone && (await this.file.emptyWalWhenFree())) return
    const message =
      "compact() cannot empty SQLite's write-ahead log, because another connection has a query or a transaction open. Deleted rows may still be on disk. Call it again once that has ended."
    throw new WalError('WAL_TIMEOUT', message)
  }

  // ---- see `RestorableView`

  beginRestore(): Promise<void> {
    return this.#setRestoring(true)
  }

  async isRestoring(): Promise<boolean> {
    return this.file.whenReadable(() => this.#row.isRestoring)
  }

  async finishRestore(): Promise<void> {
    if (this.#options.onDelete !== undefined) await this.compact()
    await this.#setRestoring(false)
  }

  #setRestoring(isRestoring: boolean): Promise<void> {
    return this.file.whenUnlocked(() => this.file.transaction(() => this.#row.setRestoring(isRestoring)))
  }

  // ---- the callbacks

  /** `onDelete` runs for every entry with a `firstVersion`, and `apply` then gets all but those of `deleteKey()`. */
  #apply(entry: Entry<T>): void {
    const { database, apply, undo, onDelete, from } = this.#options
    if (entry.replacesIndex !== undefined) {
      const { firstIndex } = this.#internals.log
      assertCanUndo({ call: 'readModel()', hasUndo: undo !== undefined, from, firstIndex }, entry)
      const old = entry.replaces!
      callInTransaction(database, 'undo', entry, () => undo!(old))
    }
    if (entry.firstVersion !== undefined) {
      if (onDelete !== undefined) callInTransaction(database, 'onDelete', entry, ({ key }) => onDelete(key!))
      else if (isDeletion(entry)) throw missingOnDelete(entry)
    }
    if (!isDeletion(entry)) callInTransaction(database, 'apply', entry, apply)
  }
}

function missingOnDelete({ index }: Entry<unknown>): WalError {
  const message = `Entry ${index} deletes a key, so readModel() needs the option 'onDelete'. Delete the key's rows there. If the tables have none, pass "onDelete() {}".`
  return new WalError('WAL_UNSUPPORTED', message, { index })
}

/** Applies the first batches of the backlog, and returns how much of it they are. */
function applyBatches<T>({ entries, entryAt, batchEnds }: Backlog<T>, apply: (entry: Entry<T>) => void) {
  // A transaction blocks the event loop and other processes, so it ends with the first batch that ends after this time.
  const deadline = systemClock.monotonic() + TIME_SLICE_MS
  let entryCount = 0
  let batchCount = 0
  for (const batchEnd of batchEnds) {
    while (entryCount < entries.length && entries[entryCount]!.index <= batchEnd) apply(entryAt(entryCount++))
    batchCount++
    if (systemClock.monotonic() >= deadline) break
  }

  return { entryCount, batchCount }
}

/** What to write instead of work that `apply` or `onDelete` has returned. */
const ADVICE: Record<WorkKind, string> = {
  'a promise':
    'A query that has not run looks like a promise: with Drizzle, end each query with .run(). If a promise has written to the database since, the tables are wrong. Before you replace them, see walrus-wal/docs/guides/sqlite.md#rebuilding-a-view',
  'a function': 'Call it in the callback',
  'an iterator': 'Loop over it in the callback. Use a plain function instead of a generator',
  'an Observable': 'Run the statements directly in the callback',
  'an open Subscription': 'Run the statements directly in the callback, and return nothing',
  'a Subject': 'Run the statements directly in the callback, and return nothing',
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

  const work = findUnfinishedWork(result)
  if (work !== undefined) {
    const problem = `${name}() must be synchronous, but returned ${work.description} at ${nameOf(entry)}`
    throw refusedResult(`${problem}. The transaction was rolled back. ${adviceFor(work.kind, ADVICE)}`)
  }

  // SQLite rolls back by itself after some errors, such as a full disk. If the callback has caught one, the remaining entries and
  // the position would each commit alone, without the entries before them.
  if (hasOpenTransaction(database) === false)
    throw wrongType(
      `${name}() ended the transaction at ${nameOf(entry)}. It must not commit, roll back or catch the errors of SQLite. If it has committed, rows are stored without their position and would count twice, so rebuild the view: see walrus-wal/docs/guides/sqlite.md#rebuilding-a-view`,
    )
}

function nameOf({ index, key }: Entry<unknown>): string {
  return key === undefined ? `entry ${index}` : `entry ${index} of key ${show(key)}`
}
