import { PassThrough, type Writable } from 'node:stream'
import { finished } from 'node:stream/promises'
import { expect, test } from 'vitest'
import { lines, text } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

test('no stream joins the lines of two piped sources', async () => {
  await using wal = await openLog(undefined, { encoding: text() })
  const input = 'lines'
  const atomic = wal.atomicWritable({ input, idempotencyKey: 'k' })
  const sinks: Writable[] = [wal.writable({ input }), wal.transform({ input }), atomic, lines()]

  for (const sink of sinks) {
    const [first, second] = [new PassThrough(), new PassThrough()]
    first.pipe(sink, { end: false })
    second.pipe(sink)
    first.write('te')
    second.end('milk\n')
    await expect(finished(sink)).rejects.toThrow('Give each source its own')
  }
  expect(wal.lastIndex).toBe(0)
})
