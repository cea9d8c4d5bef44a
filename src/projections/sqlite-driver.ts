import { wrongType } from '../core/validate.js'
import { discardIfPromise } from '../util/promises.js'

export function inTransaction<Result>(database: { exec(sql: string): unknown }, work: () => Result): Result {
  database.exec('BEGIN IMMEDIATE')
  return finishTransaction(database, work)
}

/** Does the work of a transaction that has begun, and commits it or rolls it back. */
export function finishTransaction<Result>(database: { exec(sql: string): unknown }, work: () => Result): Result {
  try {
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

/** Returns the result of a call to the driver, unless it is a promise. */
export function fromDriver<Result>(result: Result): Result {
  if (discardIfPromise(result)) throw unsupportedDriver()
  return result
}

export function unsupportedDriver(): TypeError {
  return wrongType(
    'readModel() does not support an asynchronous driver. Use a synchronous one that returns rows as objects, such as node:sqlite or better-sqlite3',
  )
}
