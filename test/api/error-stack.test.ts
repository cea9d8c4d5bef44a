import { expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json, type Wal } from '../../src/index.js'

const schema = {
  '~standard': { version: 1 as const, vendor: 'test', validate: () => ({ issues: [{ message: 'no' }] }) },
}

test.each<[string, (wal: Wal<unknown>) => unknown]>([
  ['append', wal => wal.append(1)],
  ['append with options', wal => wal.append(1, { term: 1 })],
  ['appendBatch', wal => wal.appendBatch([1])],
  ['appendEntries', wal => wal.appendEntries([{ data: 1 }])],
  ['submit', wal => wal.submit(1)],
  ['a transaction', wal => wal.transaction().append(1)],
])('a validation error from %s has the caller in its stack trace', async (_, call) => {
  await using wal = await openMemoryWal({ encoding: json({ schema }) })
  // Vitest raises the limit; 10 is the default of Node.js.
  const { stackTraceLimit } = Error
  Error.stackTraceLimit = 10
  const result = (async () => call(wal))()
  Error.stackTraceLimit = stackTraceLimit
  await expect(result).rejects.toMatchObject({
    code: 'WAL_INVALID_ENTRY',
    stack: expect.stringContaining('error-stack.test.ts'),
  })
})
