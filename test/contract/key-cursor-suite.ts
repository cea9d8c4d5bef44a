import { describe, expect, test } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { collectData, collectIndexes, range, type SimulatedFixtureFactory } from '../helpers/log-fixture.js'
import { until, walError } from '../helpers/waiting.js'

/** Appends one entry per letter, with that letter as its key and its index as its data. */
async function appendKeys(wal: Wal<string>, letters: string): Promise<void> {
  await Promise.all([...letters].map(key => wal.append(`${wal.lastIndex + 1}`, { key })))
}

export function keyCursorSuite(createFixture: SimulatedFixtureFactory): void {
  async function openWith(letters: string) {
    const wal = await createFixture().open()
    await appendKeys(wal, letters)
    return wal
  }

  describe('a key cursor', () => {
    test('fails instead of delivering below `from` after a truncation', async () => {
      const wal = await openWith('aaaaa')
      const tail = wal.tail({ key: 'a', from: 5 })
      await wal.truncateAfter(2)
      await appendKeys(wal, 'aaa')
      expect(await walError(tail.next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after' })
    })

    test('fails if fromVersion is beyond the next version at the time of the call', async () => {
      const wal = await openWith('aab')
      const options = { key: 'a', fromVersion: 4 }
      const cursors = [wal.tail(options), wal.replay(options), wal.replay({ ...options, reverse: true })]
      await appendKeys(wal, 'aa')
      for (const cursor of cursors)
        expect(await walError(cursor.next(), 'WAL_INDEX_OUT_OF_RANGE')).toMatchObject({ expected: 4, actual: 2 })
    })

    test('accepts a fromVersion that follows an uncommitted entry', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      fixture.setDisk('held')
      const appended = appendKeys(wal, 'aa')
      const next = wal.tail({ key: 'a', fromVersion: 3 }).next()
      fixture.setDisk('ok')
      await Promise.all([appended, appendKeys(wal, 'a')])
      expect((await next).value).toMatchObject({ version: 3 })
    })

    test('of a follower checks fromVersion against the end of the writer', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await using follower = await fixture.follow()
      await appendKeys(wal, 'aa')
      const next = follower.tail({ key: 'a', fromVersion: 3 }).next()
      // A file log publishes its watermark on a timer.
      await fixture.clock.advance(100)
      await walError(follower.tail({ key: 'a', fromVersion: 4 }).next(), 'WAL_INDEX_OUT_OF_RANGE')
      await appendKeys(wal, 'a')
      await fixture.clock.advance(100)
      expect((await next).value).toMatchObject({ version: 3 })
    })

    test('fails if the version before fromVersion is truncated while it waits', async () => {
      const wal = await openWith('aab')
      const tail = wal.tail({ key: 'a', fromVersion: 3 })
      const failed = walError(tail.next(), 'WAL_TRUNCATED')
      await until(() => tail.caughtUp)
      await wal.truncateAfter(1)
      await appendKeys(wal, 'aa')
      expect(await failed).toMatchObject({ lost: 'after' })
    })

    test('delivers versions that restart while it waits at fromVersion', async () => {
      const wal = await openWith('aab')
      const tail = wal.tail({ key: 'a', fromVersion: 3 })
      const next = tail.next()
      await until(() => tail.caughtUp)
      await wal.truncateBefore(4)
      await appendKeys(wal, 'a')
      expect((await next).value).toMatchObject({ index: 4, version: 1 })
    })

    test.each([
      ['after a read', {}, true],
      ['before its first read, from an index', { from: 2 }, false],
      ['before its first read, from a version', { fromVersion: 2 }, false],
    ])('survives the removal of other keys while it is not read: %s', async (_, options, readsFirst) => {
      const wal = await openWith('ab')
      const tail = wal.tail({ key: 'a', to: 7, ...options })
      if (readsFirst) await tail.next()
      await appendKeys(wal, 'bb')
      await wal.truncateAfter(3)
      await appendKeys(wal, 'bba')
      await wal.truncateBefore(6)
      await appendKeys(wal, 'a')
      expect(await collectData(tail)).toEqual(['6', '7'])
    })

    test('fails if entries that it had no room for are removed', async () => {
      const wal = await openWith('a')
      const tail = wal.tail({ key: 'a' })
      await tail.next()
      // Key tails share one reader. Once this one has its entry, the first has been offered the entire batch.
      const later = wal.tail({ key: 'b', from: 2 })
      const offered = later.next()
      await until(() => later.caughtUp)
      await wal.appendBatch(Array(5000).fill('x'), { key: 'a' })
      await wal.append('y', { key: 'b' })
      await offered
      await wal.truncateBefore(5001)
      const seen: number[] = []
      const reading = async () => {
        for await (const { index } of tail) seen.push(index)
      }
      expect(await walError(reading(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
      expect(seen).toEqual(range(2, seen.length + 1))
    })

    test('misses nothing if it stalls for more entries than it can track', async () => {
      const wal = await openWith('a')
      const tail = wal.tail({ key: 'a', from: 2, to: 9001 })
      await wal.appendBatch(Array(9000).fill('x'), { key: 'a' })
      expect(await collectIndexes(tail)).toEqual(range(2, 9001))
    })

    test('rejects an explicit key: undefined', async () => {
      const wal = await openWith('a')
      const options = { key: undefined as never }
      for (const call of [() => wal.replay(options), () => wal.tail(options), () => wal.readable(options)])
        expect(call).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
    })
  })

  test('a reverse cursor skips nothing after a truncation above its start', async () => {
    const wal = await openWith('a'.repeat(12))
    const cursor = wal.replay({ reverse: true, to: 10, chunkMaxEntries: 2 })
    await cursor.next()
    await wal.truncateAfter(11)
    expect(await collectIndexes(cursor)).toEqual(range(1, 9).reverse())
  })
}
