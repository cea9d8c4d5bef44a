import { pipeline } from 'node:stream/promises'
import { from, lastValueFrom, toArray } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { json } from '../../src/index.js'
import { appendTo } from '../../src/streams/rxjs/append-to.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'
import { walError } from '../helpers/waiting.js'

const producer = { id: 'device', sequence: (row: unknown) => (row as { id: number }).id }
const page = (...ids: number[]) => ids.map(id => ({ id }))

describe('the late retry of an older page', () => {
  test('is recognized by appendTo()', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const store = (rows: unknown[]) => lastValueFrom(from(rows).pipe(appendTo(wal, { producer }), toArray()))
    await store(page(1, 2))
    await store(page(3, 4))
    expect([await store(page(1, 2)), wal.lastIndex]).toEqual([[], 4])
  })

  test.runIf(CAN_SHARE)('is recognized by a client of a shared log', async () => {
    const { share } = sharedFixture()
    const [owner, client] = [await share(), await share()]
    await pipeline(page(1, 2, 3, 4), owner.writable({ producer }))
    const retry = client.writable({ producer })
    await pipeline(page(1, 2), retry)
    expect(retry.skippedChunks).toBe(2)
    await walError(pipeline([{ id: 1, other: true }], client.writable({ producer })), 'WAL_MISMATCH')
  })
})

describe('a rerun whose records have a new field', () => {
  const changed = page(1, 2).map(row => ({ ...row, added: true }))

  test.each([{ id: 'file' }, producer])('is told the remedies, and verify: false works, with %j', async producer => {
    await using wal = await openMemoryWal({ encoding: json() })
    await pipeline(page(1, 2), wal.writable({ producer }))
    const { message } = await walError(pipeline(changed, wal.writable({ producer })), 'WAL_MISMATCH')
    expect(message).toMatch(/has stored (2 records|sequence 2).*verify: false.*uniqueBy/)
    expect(message).not.toContain('another producer id')
    await pipeline([...changed, ...page(3)], wal.writable({ producer: { ...producer, verify: false } }))
    expect(wal.lastIndex).toBe(3)
  })

  test('of lines is told of lines, and of no option that it has not used', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const store = (input: string) => pipeline([input], wal.writable({ input: 'lines', producer: { id: 'file' } }))
    await store('{"id":1}\n\n{"id":2}\n')
    const { message } = await walError(store('{"id":1}\n\n{"id":2,"added":true}\n'), 'WAL_MISMATCH')
    expect(message).toMatch(/^Line 3: Producer 'file' has stored 2 lines, .*verify: false/)
    expect(message).not.toMatch(/onInvalid|lines\(\)/)
  })

  test.runIf(CAN_SHARE).each(['owner', 'client'])(
    'of batches names the batch, in the %s of a shared log',
    async role => {
      const { share } = sharedFixture()
      const [owner, client] = [await share(), await share()]
      const wal = role === 'owner' ? owner : client
      const store = (batch: unknown[]) =>
        pipeline([page(9), batch], wal.writable({ input: 'batch', producer: { id: 'file' } }))
      await store(page(1, 2))
      expect(await walError(store(changed), 'WAL_MISMATCH')).toMatchObject({
        chunk: 2,
        message: expect.stringMatching(/^Batch 2: /),
      })
    },
  )

  test('is told no remedy that its stream lacks', async () => {
    await using wal = await openMemoryWal({ encoding: json() })
    const store = (batches: unknown[][]) =>
      pipeline(batches, wal.writable({ input: 'batch', producer: { id: 'file' } }))
    await store([page(1), page(2)])
    const { message } = await walError(store([page(1)]), 'WAL_MISMATCH')
    expect(message).toContain('has stored 2 batches')
    expect(message).not.toMatch(/uniqueBy|verify/)
  })
})
