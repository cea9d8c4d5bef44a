import { pipeline } from 'node:stream/promises'
import { lastValueFrom, of } from 'rxjs'
import { expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json, type StandardSchema, type Wal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'
import { walError } from '../helpers/waiting.js'

const bytes = Buffer.from('{"n":1}\n')
const rethrow = (error: Error) => {
  throw error
}
const schema: StandardSchema<unknown> = {
  '~standard': { version: 1, vendor: 'test', validate: () => ({ issues: [{ message: 'expected an order' }] }) },
}

test.each<[string, (wal: Wal<unknown>) => Promise<unknown>]>([
  ['writable()', wal => pipeline([bytes], wal.writable())],
  ['a producer', wal => pipeline([bytes], wal.writable({ producer: { id: 'p' } }))],
  ['onInvalid', wal => pipeline([bytes], wal.writable({ onInvalid: rethrow }))],
  ['transform()', wal => pipeline([new Uint8Array(bytes)], wal.transform())],
  ['appendTo()', wal => lastValueFrom(of(bytes).pipe(appendTo(wal)))],
  ['append()', wal => wal.append(bytes)],
])("advises input: 'lines' for bytes that reach a json() log through %s", async (_path, write) => {
  for (const encoding of [json(), json({ schema })]) {
    await using wal = await openMemoryWal({ encoding })
    const { message } = await walError(write(wal), 'WAL_INVALID_ENTRY')
    expect(message).toContain("input: 'lines'")
    expect(message).not.toContain('lossy')
  }
})
