import { WalError } from '../core/errors.js'
import type { ReadModelOptions } from './read-model-options.js'
import { fromDriver, inTransaction, unsupportedDriver } from './sqlite-driver.js'

type Definition = Pick<ReadModelOptions<unknown>, 'database' | 'tables' | 'keyPrefix'>
type Statement = ReturnType<Definition['database']['prepare']>
type Row = { position: string | null; tables: string; key_prefix: string }

/** Builds from before the names read a column `prefix` here. They fail without it, instead of taking another's position. */
const CREATE_TABLE =
  'CREATE TABLE IF NOT EXISTS walrus_position (name TEXT PRIMARY KEY, tables TEXT NOT NULL, key_prefix TEXT NOT NULL, position TEXT)'
const INSERT = 'INSERT INTO walrus_position (name, tables, key_prefix, position)'
const GUIDE = 'See walrus-wal/docs/guides/projections.md#changing-a-read-model'

/**
 * A read model's row in `walrus_position`.
 *
 * Invariant: a table belongs to one name, and was empty when that name took it. A position for each name would not be
 * enough: a new name for old tables would count every entry twice, and a new table under an old name would lack entries.
 */
export class PositionRow {
  readonly #name: string
  readonly #definition: Definition
  /** A sorted JSON array. */
  readonly #tables: string
  readonly #keyPrefix: string
  readonly #select: Statement
  readonly #update: Statement

  /** Creates the row if the name is new. Throws WAL_MISMATCH if the definition does not fit the database. */
  constructor(name: string, definition: Definition) {
    this.#name = name
    this.#definition = definition
    this.#tables = JSON.stringify(definition.tables.toSorted())
    this.#keyPrefix = definition.keyPrefix ?? ''

    const { database } = definition
    fromDriver(database.exec(CREATE_TABLE))
    this.#refuseUnnamed()
    this.#select = database.prepare('SELECT position, tables, key_prefix FROM walrus_position WHERE name = ?')
    // A driver that binds only its first argument would update no row if the name were a parameter. It has no quotes.
    this.#update = database.prepare(`UPDATE walrus_position SET position = ? WHERE name = '${name}'`)
    // Only the first start needs the write lock.
    if (!this.#select.get(name)) inTransaction(database, () => this.#select.get(name) || this.#create())
    this.read()
  }

  /** Checks the row each time, so that a process with outdated code stops when another retires its read model. */
  read(): string | undefined {
    const row = this.#select.get(this.#name) as Row | undefined
    if (!row) throw this.#mismatch('was removed from walrus_position. Stop using it in this process.')
    if (row.key_prefix !== this.#keyPrefix)
      throw this.#mismatch(
        `was built with the keyPrefix '${row.key_prefix}', not '${this.#keyPrefix}'. Rebuild it under a new name.`,
      )
    if (row.tables !== this.#tables)
      throw this.#mismatch(
        `was built with the tables ${row.tables}, not ${this.#tables}. An added table would lack the earlier entries, so give it a read model of its own.`,
      )
    return row.position ?? undefined
  }

  /** Call it after read(), in the same transaction. */
  write(position: string): void {
    this.#update.run(position)
  }

  #create(): void {
    const { database, tables } = this.#definition
    const ownerOf = database.prepare(
      'SELECT name FROM walrus_position, json_each(tables) WHERE value = ? COLLATE NOCASE',
    )
    for (const table of tables) {
      const owner = ownerOf.get(table) as { name: string } | undefined
      if (owner)
        throw this.#mismatch(
          `is new, but the table '${table}' belongs to '${owner.name}', so entries could count twice. Give it new tables, or first retire or rename that read model.`,
        )
      if (database.prepare(firstRowOf(table)).get())
        throw this.#mismatch(
          `is new, but the table '${table}' has rows, so entries could count twice. Give it empty tables, and insert any initial rows after readModel().`,
        )
    }
    fromDriver(database.prepare(`${INSERT} VALUES (?, ?, ?, NULL)`).run(this.#name, this.#tables, this.#keyPrefix))
  }

  /** Only a person knows which tables that position has built. */
  #refuseUnnamed(): void {
    const sql = "SELECT name FROM sqlite_master WHERE name = 'walrus_position' AND sql NOT LIKE '%key_prefix%'"
    const table = fromDriver(fromDriver(this.#definition.database.prepare(sql)).get()) as { name?: string } | undefined
    if (!table) return
    // A driver with callbacks returns its statement.
    if (table.name !== 'walrus_position') throw unsupportedDriver()

    const copy = `${INSERT} SELECT '${this.#name}', '${this.#tables.replaceAll("'", "''")}', prefix, position FROM walrus_old`
    const upgrade = `BEGIN; ALTER TABLE walrus_position RENAME TO walrus_old; ${CREATE_TABLE}; ${copy}; DROP TABLE walrus_old; COMMIT;`
    throw this.#mismatch(
      `has found a position without a name, from an earlier build. If that is the position of the tables ${this.#tables}, run: ${upgrade}`,
    )
  }

  #mismatch(problem: string): WalError {
    return new WalError('WAL_MISMATCH', `The read model '${this.#name}' ${problem} ${GUIDE}`)
  }
}

/** SQLite refuses this query if the table is missing, temporary or in an attached database. */
function firstRowOf(table: string): string {
  return `SELECT 1 FROM main."${table.replaceAll('"', '""')}" LIMIT 1`
}
