import { wrongType } from '../../common/validate.js'
import { discardIfPromise } from '../../util/promises.js'
import type { ReadModelOptions } from './read-model-options.js'

export type Database = ReadModelOptions<unknown>['database']

export function inTransaction<Result>(database: Database, work: () => Result): Result {
  database.exec('BEGIN')
  try {
    // Takes the write lock. BEGIN IMMEDIATE would take that of every attached database too.
    database.exec('UPDATE main.walrus_position SET position = position WHERE 0')
    const result = work()
    database.exec('COMMIT')
    return result
  } catch (error) {
    try {
      database.exec('ROLLBACK')
    } catch {
      // After some errors, SQLite has already rolled back.
    }
    throw error
  }
}

/** Undefined if the driver does not tell. The two names are node:sqlite's and better-sqlite3's. */
export function hasOpenTransaction(database: object): boolean | undefined {
  const state = database as { isTransaction?: boolean; inTransaction?: boolean }
  return state.isTransaction ?? state.inTransaction
}

/** Runs a query once. Drivers return null or undefined if it has no rows. */
export function firstRow<Row = object>(database: Database, sql: string, ...values: string[]): Row | undefined {
  const statement = fromDriver(database.prepare(sql))
  const row = fromDriver(statement.get(...values))
  // A driver with callbacks returns its statement.
  if (typeof Object(row).get === 'function' || Array.isArray(row)) throw unsupportedDriver()
  return (row ?? undefined) as Row | undefined
}

/** Returns the result of a call to the driver, unless it is a promise. */
export function fromDriver<Result>(result: Result): Result {
  if (discardIfPromise(result)) throw unsupportedDriver()
  return result
}

function unsupportedDriver(): TypeError {
  return wrongType(
    'readModel() does not support an asynchronous driver, or rows as arrays. Use a synchronous driver that returns rows as objects, such as node:sqlite or better-sqlite3',
  )
}
