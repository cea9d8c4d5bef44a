import { createRequire } from 'node:module'
import sqlite from 'node-sqlite3-wasm'
import { HAS_SQLITE } from '../helpers/platform.js'
import { type Database, readModelSuite } from './read-model-suite.js'

/** For versions of Node.js without node:sqlite. This driver takes parameters as an array. */
function connectWasm(path: string): Database {
  const database = new sqlite.Database(path)
  return {
    exec: sql => database.exec(sql),
    prepare: sql => ({ get: (...values) => database.get(sql, values), run: (...values) => database.run(sql, values) }),
    close: () => database.close(),
    get inTransaction() {
      return database.inTransaction
    },
  }
}

readModelSuite(
  HAS_SQLITE ? path => new (createRequire(import.meta.url)('node:sqlite').DatabaseSync)(path) : connectWasm,
)
