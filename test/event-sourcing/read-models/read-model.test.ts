import { describe } from 'vitest'
import { HAS_SQLITE } from '../../helpers/platform.js'
import { connectBuiltIn, connectWasm } from '../../helpers/projections/sqlite-drivers.js'
import { fileSuite } from './file-suite.js'
import { namesSuite } from './names-suite.js'
import { readModelSuite } from './read-model-suite.js'
import { runSuite } from './run-suite.js'

readModelSuite(HAS_SQLITE ? connectBuiltIn : connectWasm)
describe('names and tables', () => namesSuite(HAS_SQLITE ? connectBuiltIn : connectWasm))
describe.runIf(HAS_SQLITE)('the file', () => fileSuite(connectBuiltIn))
describe.runIf(HAS_SQLITE)('run() with node:sqlite', () => runSuite(connectBuiltIn))
describe('run() with node-sqlite3-wasm', () => runSuite(connectWasm))
