import { openSync, readFileSync } from 'node:fs'
import { resize } from '../../src/core/tuning.js'
import { SMALL } from '../helpers/tuning.js'
import { Life } from './life.js'
import type { Program } from './program.js'

// The process that may be killed: `node child.js <directory> <program> <ledger>`.
const [directory = '', programPath = '', ledgerPath = ''] = process.argv.slice(2)
const program = JSON.parse(readFileSync(programPath, 'utf8')) as Program
const ledger = openSync(ledgerPath, 'a')
if (program.small) resize(SMALL)
try {
  await new Life(directory, program, ledger).run()
  process.exit(0)
} catch (error) {
  console.error(error instanceof Error ? error.stack : error)
  process.exit(3)
}
