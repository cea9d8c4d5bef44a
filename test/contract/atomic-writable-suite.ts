import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import { send } from '../helpers/atomic-writes.js'
import { collectData, type FixtureFactory } from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'

/** What atomicWritable() needs from each backend. test/streams has the rules for its input. */
export function atomicWritableSuite(createFixture: FixtureFactory): void {
  describe('atomicWritable()', () => {
    test('recognizes a retry after a restart, and refuses every other input under its key', async () => {
      const fixture = createFixture()
      const before = await fixture.open()
      await before.append('other')
      expect(await send(before, 'k', 'a\nb\n')).toBe('stored 2-3')
      await before.close()
      expect(await send(before, 'k', 'a\nb\n')).toBe('WAL_CLOSED')

      const wal = await fixture.open()
      expect(await send(wal, 'k', ['a', 'b'])).toBe('duplicate 2-3')
      for (const records of [['a', 'x'], ['x', 'b'], ['b', 'a'], ['a'], ['a', 'b', 'c'], [], ['a', null]])
        expect(await send(wal, 'k', records), String(records)).toBe(422)
      expect(await collectData(wal.replay())).toEqual(['other', 'a', 'b'])
      expect(wal.stats().cursors).toBe(0)
    })

    test('stores one of several overlapping attempts', async () => {
      const wal = await createFixture().open()
      const answers = await Promise.all(['a', 'a', 'b', 'a'].map(record => send(wal, 'k', [record])))
      expect(answers).toEqual(['stored 1-1', 'duplicate 1-1', 422, 'duplicate 1-1'])
    })

    test('answers 413 for a limit of the log only if the key is unused, and shows no path', async () => {
      const fixture = createFixture()
      const inputs = { entry: ['x'.repeat(3000)], batch: Array(9).fill('x'.repeat(1000)) }
      const before = await fixture.open()
      for (const [key, records] of Object.entries(inputs)) await send(before, key, records)
      await before.close()

      const wal = await fixture.open({ maxEntryBytes: 2048, maxBatchBytes: 4096 })
      for (const [key, records] of Object.entries(inputs)) {
        expect(await send(wal, key, records)).toMatch(/^duplicate/)
        const error = await walError(
          pipeline(records, wal.atomicWritable({ idempotencyKey: 'new' })),
          'WAL_BATCH_TOO_LARGE',
        )
        expect(error).toMatchObject({ statusCode: 413, message: 'The input, or one of its records, is too large.' })
      }
      expect(await send(wal, 'new', ['small'])).toBe('stored 11-11')
    })

    test('answers 422 while a part of the entries is left, and frees the key with the last one', async () => {
      const wal = await createFixture().open()
      const retry = () => send(wal, 'k', ['a', 'a', 'a'])
      await retry()
      await wal.truncateBefore(2)
      expect(await retry()).toBe(422)
      await wal.truncateBefore(4)
      expect(await retry()).toBe('stored 4-6')
      await wal.truncateAfter(5)
      expect(await retry()).toBe(422)
    })

    test('does not bring back a deleted key, or take its deletion for a record', async () => {
      const wal = await createFixture().open()
      await send(wal, 'k', ['a'])
      await wal.deleteKey('upload::k', 'b')
      for (const records of [['a'], ['b'], ['a', 'b']]) expect(await send(wal, 'k', records)).toBe(422)
    })

    test('is refused with retention.deleteConsumed, like every append that expects an unused key', async () => {
      const wal = await createFixture().open({ retention: { deleteConsumed: true, holdForConsumers: ['uplink'] } })
      const message = { data: 'a', key: 'k', expectedVersion: 0 }
      const onInvalid = () => expect.unreachable('The record is not at fault.')
      const calls = [
        () => pipeline(['a'], wal.atomicWritable({ idempotencyKey: 'k' })),
        () => wal.append('a', { key: 'k', expectedVersion: 0 }),
        () => wal.appendEntries([message]),
        () => pipeline([message], wal.writable({ input: 'entry', onInvalid })),
      ]
      for (const call of calls) {
        const error = await walError(call(), 'WAL_INVALID_OPTION')
        expect(error.message).toContain('deleteConsumed')
        expect(error).not.toHaveProperty('statusCode')
      }
      expect(await wal.append('a', { key: 'k' })).toBe(1)
    })
  })
}
