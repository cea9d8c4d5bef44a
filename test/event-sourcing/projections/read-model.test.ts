import { createRequire } from 'node:module'
import sqlite from 'node-sqlite3-wasm'
import { describe } from 'vitest'
import { HAS_SQLITE } from '../../helpers/platform.js'
import { fileSuite } from './file-suite.js'
import { namesSuite } from './names-suite.js'
import { type Database, readModelSuite } from './read-model-suite.js'
import { runSuite } from './run-suite.js'

/** For versions of Node.js without node:sqlite. This driver takes parameters as an array. */
function connectWasm(path: string): Database {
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

const connectBuiltIn = (path: string): Database =>
  new (createRequire(import.meta.url)('node:sqlite').DatabaseSync)(path)

readModelSuite(HAS_SQLITE ? connectBuiltIn : connectWasm)
describe('names and tables', () => namesSuite(HAS_SQLITE ? connectBuiltIn : connectWasm))
describe.runIf(HAS_SQLITE)('the file', () => fileSuite(connectBuiltIn))
describe.runIf(HAS_SQLITE)('run() with node:sqlite', () => runSuite(connectBuiltIn))
describe('run() with node-sqlite3-wasm', () => runSuite(connectWasm))
