// The contract tests run this suite on every backend. It runs here too, so that the unit tier covers command().
import { onTestFinished } from 'vitest'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { text } from '../../../src/index.js'
import { commandSuite } from '../../contract/command-suite.js'

commandSuite(async () => {
  const wal = await openMemoryWal({ encoding: text() })
  onTestFinished(() => wal.close().catch(() => undefined))
  return wal
})
