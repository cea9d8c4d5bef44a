import { describe, expect, test } from 'vitest'
import { health, json } from '../../src/index.js'
import { type FixtureFactory, fill } from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'

/** The consumer behavior that depends on the backend. test/consumers covers the rest. */
export function consumerSuite(createFixture: FixtureFactory): void {
  describe('consumers', () => {
    test('remember a decoding failure across a restart and can dead-letter the entry', async () => {
      const fixture = createFixture()
      const encoding = json<unknown>({ upcast: value => (value as number).toFixed() })
      const wal = await fixture.openAs(encoding)
      await wal.appendBatch([1, 'two', 3])
      await walError(
        wal.consumer('view').run(() => {}),
        'WAL_INVALID_ENTRY',
      )
      await wal.close()

      const reopened = await fixture.openAs(encoding)
      expect(reopened.consumers()).toMatchObject([{ state: 'stopped', checkpointIndex: 1, failedIndex: 2 }])
      const consumer = reopened.consumer('view')
      const seen: unknown[] = []
      const running = consumer.run(entries => seen.push(...entries.map(({ data }) => data)), {
        deadLetter: async ({ bytes }) => void seen.push(String(bytes)),
      })
      await consumer.waitForCaughtUp()
      await Promise.all([consumer.stop(), running])
      expect(seen).toEqual(['"two"', '3'])
    })

    test('stop at a handler that returns unfinished work, and deliver its entries after a restart', async () => {
      const fixture = createFixture()
      const wal = await fixture.openAs(json<number>())
      await wal.appendBatch([1, 2])
      const refused = wal.consumer('sink').run(async entries => entries.map(async () => {}), { onError: 'skip' })
      await expect(refused).rejects.toThrow(TypeError)
      expect(health(wal).reasons).toEqual([expect.stringContaining('an array with a promise')])
      await wal.close()

      const consumer = (await fixture.openAs(json<number>())).consumer('sink')
      const seen: number[] = []
      const running = consumer.run(entries => seen.push(...entries.map(({ data }) => data)))
      await consumer.waitForCaughtUp()
      await Promise.all([consumer.stop(), running])
      expect(seen).toEqual([1, 2])
    })

    test('store no dead letter of a deleted entry, and leave the stored letters to the application', async () => {
      const [wal, deadLetter] = [
        await createFixture().openAs(json<string>()),
        await createFixture().openAs(json<string>()),
      ]
      const consumer = wal.consumer('mail')
      const refuse = async (entries: readonly { data: string }[]) => {
        if (entries.some(({ data }) => data === 'waiting')) await wal.deleteKey('a', 'erased')
        if (entries.some(({ data }) => data !== 'erased')) throw new Error('refused')
      }
      const running = consumer.run(refuse, { deadLetter })
      const lettersOf = async (key: string) => (await deadLetter.replay({ key }).toArray()).map(({ data }) => data)

      await wal.appendEntries(['a', 'b'].map(key => ({ key, data: 'old' })))
      await consumer.waitForCaughtUp()
      expect([await lettersOf('a'), await lettersOf('b')]).toEqual([['old'], ['old']])

      await wal.deleteKey('b', 'erased')
      await consumer.waitForCaughtUp()
      await deadLetter.deleteKey('b', 'erased')
      await consumer.waitForProcessed((await wal.append('waiting', { key: 'a' })) + 1)
      await Promise.all([consumer.stop(), running])
      expect([await lettersOf('a'), await lettersOf('b')]).toEqual([['old'], []])
    })

    test.each([
      [{}, [1, 7]],
      [{ chunkMaxEntries: 3 }, [1, 3, 6, 7]],
      [{ chunkMaxBytes: 2750 }, [1, 3, 6, 7]],
    ])('receive the commits made during a handler call together, within the limits %j', async (limits, expected) => {
      const wal = await createFixture().openAs(json<string>())
      const data = 'x'.repeat(700)
      await wal.append(data)
      const consumer = wal.consumer('view')
      const chunks: number[][] = []
      await consumer.run(async entries => {
        chunks.push(entries.map(({ index }) => index))
        if (entries.lastIndex === 1) for (const size of [1, 1, 2, 1, 1]) await wal.appendBatch(Array(size).fill(data))
        if (entries.lastIndex === 7) void consumer.stop()
      }, limits)
      expect(chunks.flat()).toEqual([1, 2, 3, 4, 5, 6, 7])
      expect(chunks.map(chunk => chunk.at(-1))).toEqual(expected)
    })

    test('receive the commits before an undecodable one, and then its error', async () => {
      const wal = await createFixture().openAs(json<unknown>({ upcast: value => (value as number).toFixed() }))
      await wal.append(1)
      const chunks = wal.consumer('view').chunks()
      await chunks.next()
      for (const data of [2, 3, 'four', 5]) await wal.append(data)
      expect((await chunks.next()).value?.map(({ data }) => data)).toEqual(['2', '3'])
      expect(await walError(chunks.next(), 'WAL_INVALID_ENTRY')).toMatchObject({ index: 4 })
    })

    test('process other keys while an undecodable entry is in backoff', async () => {
      const wal = await createFixture().openAs(json<unknown>({ upcast: value => (value as number).toFixed() }))
      await wal.appendBatch(['one', 2], { key: 'a' })
      await wal.append(3, { key: 'b' })
      const consumer = wal.consumer('view')
      const seen: number[] = []
      await consumer.run(
        ({ lastIndex }) => {
          seen.push(lastIndex)
          void consumer.stop()
        },
        { concurrency: 2, retry: { minDelayMs: 600_000, maxDelayMs: 600_000 } },
      )
      expect([seen, consumer.checkpointIndex]).toEqual([[3], 0])
    })

    test('entryId() survives truncation and restart, and changes if the index is reused', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await fill(wal, 3)
      const [surviving, truncated] = [await wal.entryId(2), await wal.entryId(3)]
      await wal.truncateAfter(2)
      await wal.truncateBefore(2)
      const replacement = await wal.entryId(await wal.append('new'))
      expect(replacement).not.toBe(truncated)
      await wal.close()
      const reopened = await fixture.open()
      expect([await reopened.entryId(2), await reopened.entryId(3)]).toEqual([surviving, replacement])
    })
  })
}
