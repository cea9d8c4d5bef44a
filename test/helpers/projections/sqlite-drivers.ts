import { createRequire } from 'node:module'
import sqlite from 'node-sqlite3-wasm'

/** What the tests need of a driver. */
export interface Database {
  exec(sql: string): unknown
  prepare(sql: string): { get(...values: string[]): unknown; run(...values: (string | number)[]): unknown }
  close(): unknown
  readonly inTransaction?: boolean
  readonly isOpen?: boolean
}

/** For versions of Node.js without node:sqlite. This driver takes parameters as an array. */
export function connectWasm(path: string): Database {
  const database = new sqlite.Database(path)
  return {
    exec: sql => database.exec(sql),
    prepare: sql => ({ get: (...values) => database.get(sql, values), run: (...values) => database.run(sql, values) }),
    close: () => database.close(),
    get isOpen() {
      return database.isOpen
    },
    get inTransaction() {
      return database.inTransaction
    },
  }
}

export const connectBuiltIn = (path: string): Database =>
  new (createRequire(import.meta.url)('node:sqlite').DatabaseSync)(path)
