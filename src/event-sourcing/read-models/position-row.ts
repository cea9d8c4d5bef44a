import { reasonOf, WalError } from '../../common/errors.js'
import { ADOPTING } from '../projections/view-errors.js'
import type { ReadModelOptions } from './read-model-options.js'
import { type Database, firstRow, fromDriver, hasOpenTransaction, inTransaction } from './sqlite-driver.js'

type Definition = Pick<ReadModelOptions<unknown>, 'database' | 'tables' | 'keyPrefix'>
type Statement = ReturnType<Database['prepare']>
/** `tables` is a JSON array. */
type Row = { position: string | null; tables: string; key_prefix: string }

const CREATE_TABLE =
  'CREATE TABLE IF NOT EXISTS walrus_position (name TEXT PRIMARY KEY, tables TEXT NOT NULL, key_prefix TEXT NOT NULL, position TEXT)'
const REPLACE_ROW = 'REPLACE INTO main.walrus_position (name, tables, key_prefix, position) VALUES (?, ?, ?, NULL)'

const CHANGING = 'walrus-wal/docs/guides/sqlite.md#changing-a-read-model'

/**
 * A read model's row in `walrus_position`.
 *
 * Invariant: a table belongs to one name, and was empty when that name took it. A position for each name would not be
 * enough: a new name for old tables would count every entry twice, and a new table under an old name would lack entries.
 *
 * No message advises emptying a table. It may be the only record of deleted entries, or the log may be the wrong one.
 */
export class PositionRow {
  readonly wasCreated: boolean
  readonly #name: string
  readonly #database: Database
  readonly #log: { readonly firstIndex: number }
  readonly #tables: readonly string[]
  readonly #tablesJson: string
  readonly #keyPrefix: string
  readonly #select: Statement
  readonly #update: Statement

  /** Creates the row if the name is new. Throws WAL_MISMATCH if the definition does not fit the database. */
  constructor(name: string, { database, tables, keyPrefix = '' }: Definition, log: { readonly firstIndex: number }) {
    this.#name = name
    this.#database = database
    this.#log = log
    this.#tables = tables.toSorted()
    this.#tablesJson = JSON.stringify(this.#tables)
    this.#keyPrefix = keyPrefix

    fromDriver(database.exec(CREATE_TABLE))
    // The queries below may find no row. This one always does, so rows as arrays are refused before a definition is stored.
    firstRow(database, 'SELECT 1')
    this.#assertKnownColumns()
    // A driver that binds only its first argument would update no row if the name were a parameter.
    this.#update = database.prepare(`UPDATE main.walrus_position SET position = ? WHERE name = ${quote(name)}`)
    this.#select = database.prepare('SELECT position, tables, key_prefix FROM main.walrus_position WHERE name = ?')
    this.wasCreated = this.#isNew()
    if (!this.wasCreated) return

    // Only a new definition needs the write lock. Another process may get it first, so the checks are repeated.
    if (hasOpenTransaction(database) === true) this.#store()
    else inTransaction(database, () => this.#isNew() && this.#store())
  }

  /** Checks the row each time, so that a process with outdated code stops when another retires its read model. */
  read(): string | undefined {
    const row = this.#row()
    if (row && this.#matches(row)) return row.position ?? undefined
    throw this.#mismatch(
      row
        ? `was given the tables ${row.tables} and the keyPrefix '${row.key_prefix}' while it was in use. If two read models have this name, give each its own. Otherwise, restart this process with the current code.`
        : 'was removed from walrus_position while it was in use. If it was retired, stop using it. Otherwise, keep its tables, and restart this process for the next step.',
    )
  }

  /** Call it after read(), in the same transaction. */
  write(position: string): void {
    this.#update.run(position)
  }

  get isRestoring(): boolean {
    return (
      firstRow(this.#database, `SELECT 1 FROM main.walrus_position WHERE name = ${this.#restoreMark}`) !== undefined
    )
  }

  setRestoring(isRestoring: boolean): void {
    this.#database.exec(
      isRestoring
        ? `INSERT OR IGNORE INTO main.walrus_position (name, tables, key_prefix) VALUES (${this.#restoreMark}, '[]', '')`
        : `DELETE FROM main.walrus_position WHERE name = ${this.#restoreMark}`,
    )
  }

  /** The name of a second row, which exists while a restore is unfinished. No read model's name starts with a dot. */
  get #restoreMark(): string {
    return quote(`.restoring:${this.#name}`)
  }

  #row(): Row | undefined {
    try {
      return this.#select.get(this.#name) as Row | undefined
    } catch (error) {
      // Some migration tools drop the tables that they do not know.
      if (reasonOf(error).includes('no such table')) return undefined
      throw error
    }
  }

  #store(): void {
    const replace = this.#database.prepare(REPLACE_ROW)
    fromDriver(replace.run(this.#name, this.#tablesJson, this.#keyPrefix))
  }

  #matches(row: Row): boolean {
    if (row.key_prefix !== this.#keyPrefix) return false
    if (row.tables === this.#tablesJson) return true
    const { added, removed } = this.#changesSince(row)
    return added.length === 0 && removed.length === 0
  }

  #changesSince(row: Row | undefined): { added: string[]; removed: string[] } {
    const stored: string[] = row ? JSON.parse(row.tables) : []
    return { added: without(this.#tables, stored), removed: without(stored, this.#tables) }
  }

  // ---- the checks at the start

  /** Whether the definition has yet to be stored. Throws if it must not be. */
  #isNew(): boolean {
    // Also for a known name, because its row may have been written by hand.
    for (const table of this.#tables) this.#assertAvailable(table)

    const row = this.#row()
    if (row && this.#matches(row)) return false
    if (row?.position) throw this.#changedError(row)

    const filled = this.#changesSince(row).added.find(table => this.#hasRows(table))
    if (filled === undefined) return true
    // Another process may have created the row, and applied entries, since it was read.
    if (this.#row()?.position) return this.#isNew()
    throw this.#filledError(filled)
  }

  #assertAvailable(table: string): void {
    if (this.#isMissing(table))
      throw this.#mismatch(
        `lists '${table}', which is not one of your tables in the main database. Create the tables before you call readModel(). SQL views, temporary tables and attached tables are not supported.`,
      )

    const sql = `SELECT name FROM main.walrus_position, json_each(tables) WHERE value = ? COLLATE NOCASE AND name <> ${quote(this.#name)}`
    const owner = firstRow<{ name: string }>(this.#database, sql, table)?.name
    if (owner === undefined) return
    throw this.#mismatch(
      `lists the table '${table}', which belongs to '${owner}', so entries could count twice. To continue that read model, use its name. ${this.#rebuildAdvice('To build another, give it new tables.')}`,
    )
  }

  #filledError(table: string): WalError {
    const { firstIndex } = this.#log
    const advice =
      firstIndex === 1
        ? 'Give it new tables, and let apply() insert any initial rows.'
        : `Keep the table: the log starts at ${firstIndex}, so it may be the only record of the earlier entries. Restore its position if you know it exactly, or else restore the whole database from a backup.`
    return this.#mismatch(
      `has no position, but its table '${table}' has rows, so entries could count twice. A migration may have dropped walrus_position. ${advice}`,
      firstIndex === 1 ? CHANGING : ADOPTING,
    )
  }

  #changedError(row: Row): WalError {
    const rebuild = this.#rebuildAdvice('Rebuild it under a new name, with new tables.')
    if (row.key_prefix !== this.#keyPrefix)
      return this.#mismatch(`was built with the keyPrefix '${row.key_prefix}', not '${this.#keyPrefix}'. ${rebuild}`)

    const { added, removed } = this.#changesSince(row)
    const problem = `was built with the tables ${row.tables}, not ${this.#tablesJson}.`
    const ifAdded = `An added table would lack the earlier entries. ${rebuild} A read model of its own is right for an added table only if its apply() reads no table of another read model.`
    // A rebuild that has kept the old name changes the list as a rename does. The UPDATE would leave its tables incomplete.
    const goneCount = removed.filter(table => this.#isMissing(table)).length
    if (added.length > goneCount) return this.#mismatch(`${problem} ${ifAdded}`)

    const update = `UPDATE walrus_position SET tables = ${quote(this.#tablesJson)} WHERE name = ${quote(this.#name)};`
    const empty = added.find(table => !this.#hasRows(table))
    if (empty !== undefined)
      return this.#mismatch(
        `${problem} '${empty}' has no rows, so it is probably new. ${ifAdded} Only if you have just renamed tables with ALTER TABLE, and this one had no rows before either, run: ${update}`,
      )

    const condition =
      added.length > 0
        ? 'If you have only renamed tables, with ALTER TABLE'
        : `If apply() will never again read or write ${JSON.stringify(removed)}`
    return this.#mismatch(`${problem} ${condition}, run: ${update}`)
  }

  #assertKnownColumns(): void {
    const sql = "SELECT name FROM sqlite_master WHERE name = 'walrus_position' AND sql NOT LIKE '%key_prefix%'"
    if (firstRow(this.#database, sql)) throw this.#mismatch('has found a table walrus_position with unknown columns.')
  }

  #rebuildAdvice(ifPossible: string): string {
    const { firstIndex } = this.#log
    if (firstIndex === 1) return ifPossible
    return `Keep the old tables: the log starts at ${firstIndex}, so a rebuild would lack the deleted entries. A new name can continue from a copy of them (${ADOPTING}).`
  }

  #isMissing(table: string): boolean {
    const sql =
      "SELECT 1 WHERE ? COLLATE NOCASE NOT IN (SELECT name FROM sqlite_master WHERE type = 'table' AND name <> 'walrus_position')"
    return firstRow(this.#database, sql, table) !== undefined
  }

  #hasRows(table: string): boolean {
    try {
      return firstRow(this.#database, `SELECT 1 FROM main."${table.replaceAll('"', '""')}" LIMIT 1`) !== undefined
    } catch (error) {
      const sql = "SELECT sql FROM sqlite_master WHERE name = ? COLLATE NOCASE AND sql LIKE 'CREATE VIRTUAL TABLE%'"
      const definition = firstRow<{ sql: string }>(this.#database, sql, table)?.sql
      if (definition === undefined) throw error

      // A contentless full-text index cannot always be scanned, but it lists its segments in an ordinary table.
      const ftsVersion = /\bUSING\W+fts([45])\b/i.exec(definition)?.[1]
      if (ftsVersion !== undefined) return this.#hasRows(ftsVersion === '5' ? `${table}_idx` : `${table}_segdir`)

      const message = `The read model '${this.#name}' cannot check that the virtual table '${table}' is empty: ${reasonOf(error)}. Load its extension before you call readModel(). A table that cannot be read without a WHERE clause is not supported.`
      throw new WalError('WAL_UNSUPPORTED', message, { cause: error })
    }
  }

  #mismatch(problem: string, page = CHANGING): WalError {
    return new WalError('WAL_MISMATCH', `The read model '${this.#name}' ${problem} See ${page}`)
  }
}

function without(tables: readonly string[], others: readonly string[]): string[] {
  // In names, SQLite ignores the case of ASCII letters only.
  const fold = (table: string) => table.replace(/[A-Z]/g, letter => letter.toLowerCase())
  return tables.filter(table => !others.some(other => fold(other) === fold(table)))
}

function quote(text: string): string {
  return `'${text.replaceAll("'", "''")}'`
}
