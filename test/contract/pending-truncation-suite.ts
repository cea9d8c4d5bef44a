import { describe, expect, test } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { turns, walError } from '../helpers/waiting.js'
import { type FixtureFactory, fill } from './fixture.js'

const CUTS = {
  truncateAfter: (wal: Wal<string>) => wal.truncateAfter(2),
  reset: (wal: Wal<string>) => wal.reset(3),
}

export function pendingTruncationSuite(createFixture: FixtureFactory): void {
  describe('while a truncation is pending', () => {
    test('a conflict waits for the removal of the key, so that one retry succeeds', async () => {
      const wal = await createFixture().open()
      await wal.append('old', { key: 'a' })
      const update = async () => wal.append('new', { key: 'a', expectedVersion: await wal.version('a') })
      const truncation = wal.truncateBefore(2)
      await walError(wal.append('stale', { key: 'a', expectedVersion: 1 }), 'WAL_WRONG_EXPECTED_VERSION')
      expect([wal.firstIndex, await update()]).toEqual([2, 2])
      await truncation
    })

    describe.each(Object.entries(CUTS))('(%s)', (_name, cut) => {
      async function replaceFrom3(replacements: number) {
        const wal = await createFixture().open()
        await fill(wal, 5)
        const consumer = wal.consumer('mailer')
        await consumer.checkpoint(5)
        return { wal, consumer, writes: Promise.all([cut(wal), fill(wal, replacements)]) }
      }

      test.each([0, 1, 5])('a consumer that starts reports its lost entries (%i replacements)', async count => {
        const { consumer, writes } = await replaceFrom3(count)
        const error = await walError(consumer.chunks().next(), 'WAL_TRUNCATED')
        expect(error).toMatchObject({ lost: 'after', firstIndex: 3, lastIndex: 5 })
        await writes
      })

      test('waitForProcessed() does not count the entries that were replaced', async () => {
        const { consumer, writes } = await replaceFrom3(5)
        await walError(consumer.waitForProcessed(4), 'WAL_TRUNCATED')
        await writes
      })

      test('a seek past replacement entries is valid once they are committed', async () => {
        const { consumer, writes } = await replaceFrom3(5)
        consumer.seek(6)
        await writes
        expect((await consumer.chunks().next()).value?.firstIndex).toBe(6)
      })

      test('a consumer that starts past replacement entries has a valid position', async () => {
        const { wal, writes } = await replaceFrom3(3)
        const consumer = wal.consumer('new', { from: 6 })
        const first = consumer.chunks()
        const read = first.next()
        await writes
        await first.return?.()
        await read
        await fill(wal, 1)
        expect((await consumer.chunks().next()).value?.firstIndex).toBe(6)
      })
    })

    test('an append inherits the term of an entry that is being written', async () => {
      const wal = await createFixture().open()
      for (let term = 1; term <= 6; term++) {
        const kept = wal.submit('kept', { term })
        await turns(term % 3)
        wal.submit('withdrawn', { term: 99 })
        const [, index] = await Promise.all([wal.truncateAfter(kept), wal.append('replacement')])
        expect((await wal.get(index)).term).toBe(term)
      }
    })

    test('an append inherits no term from an entry that a head truncation removes', async () => {
      const wal = await createFixture().open()
      await wal.appendBatch(['1', '2', '3'], { term: 7 })
      await Promise.all([wal.truncateBefore(3), wal.truncateAfter(2), wal.append('replacement')])
      expect((await wal.get(3)).term).toBe(0)
    })
  })
}
