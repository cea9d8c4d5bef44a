import { describe, expect, test } from 'vitest'
import { consumerAt, KEEP_HELD } from '../helpers/consumers/keep-held.js'
import { collectIndexes, fill, range, type SimulatedFixtureFactory } from '../helpers/log-fixture.js'
import { until, walError } from '../helpers/waiting.js'

export function keepHeldSuite(createFixture: SimulatedFixtureFactory): void {
  async function tenEntries() {
    const fixture = createFixture()
    const wal = await fixture.open()
    await fill(wal, 10)
    return { fixture, wal }
  }

  describe('truncateBefore() with keepHeld', () => {
    test('stops at the index or at the slowest consumer, whichever is lower', async () => {
      const { wal } = await tenEntries()
      await consumerAt(wal, 4, 'slow')
      await consumerAt(wal, 7, 'fast')
      await wal.truncateBefore(3, KEEP_HELD)
      expect(wal.firstIndex).toBe(3)
      await wal.truncateBefore(11, KEEP_HELD)
      expect(wal.firstIndex).toBe(5)
      expect(wal.consumers().find(({ checkpointIndex }) => checkpointIndex < wal.firstIndex)?.name).toBe('slow')
      await wal.truncateBefore(11, { keepHeld: false })
      expect(wal.firstIndex).toBe(11)
    })

    test('keeps the entries of a consumer that was not opened since a restart, until it is deleted', async () => {
      const { fixture, wal } = await tenEntries()
      await consumerAt(wal, 4)
      await wal.close()
      const reopened = await fixture.open()
      await reopened.truncateBefore(11, KEEP_HELD)
      expect(reopened.firstIndex).toBe(5)
      await reopened.deleteConsumer('mirror')
      await reopened.truncateBefore(11, KEEP_HELD)
      expect(reopened.firstIndex).toBe(11)
    })

    test('rejects an index that is too high, although a consumer would stop it earlier', async () => {
      const { wal } = await tenEntries()
      await consumerAt(wal, 4)
      for (const index of [12, Infinity, NaN, 7.5])
        await walError(wal.truncateBefore(index, KEEP_HELD), 'WAL_INDEX_OUT_OF_RANGE')
      expect(wal.firstIndex).toBe(1)
    })

    test('runs after earlier appends, and before later appends and close()', async () => {
      const { fixture, wal: first } = await tenEntries()
      await consumerAt(first, 4)
      await first.close()
      const wal = await fixture.open()
      const outcomes = await Promise.all([
        wal.append('earlier').then(() => wal.firstIndex),
        wal.truncateBefore(12, KEEP_HELD),
        wal.append('later').then(() => wal.firstIndex),
        wal.close(),
      ])
      expect(outcomes).toEqual([1, undefined, 5, undefined])
      expect(await collectIndexes((await fixture.open()).replay())).toEqual(range(5, 12))
    })

    test.each(['created', 'sought back'])(
      'keeps the entries of a consumer that is %s while it is queued',
      async how => {
        const { fixture, wal } = await tenEntries()
        const consumer = await consumerAt(wal, 9)
        fixture.setDisk('held')
        const queued = [wal.append('slow'), wal.truncateBefore(11, KEEP_HELD)]
        const moved = how === 'created' ? wal.consumer('new', { from: 3 }).checkpoint() : consumer.seek(3)
        fixture.setDisk('ok')
        await Promise.all([...queued, moved])
        expect(wal.firstIndex).toBe(3)
      },
    )

    test('never repeats a version of a key whose entries a consumer holds', async () => {
      const wal = await createFixture().open()
      await wal.append('old', { key: 'k' })
      await consumerAt(wal, 0)
      await Promise.all([wal.truncateBefore(2, KEEP_HELD), wal.append('new', { key: 'k', expectedVersion: 1 })])
      expect([wal.firstIndex, await wal.version('k')]).toEqual([1, 2])
    })

    test('continues the versions of a key that gets an entry while it is queued', async () => {
      const wal = await createFixture().open()
      await wal.append('old', { key: 'k' })
      await Promise.all([wal.truncateBefore(2, KEEP_HELD), wal.append('new', { key: 'k' })])
      expect([wal.firstIndex, await wal.version('k')]).toEqual([2, 2])
      expect(await collectIndexes(wal.replay({ key: 'k', from: 'start' }))).toEqual([2])
    })

    test('works while the log is paused, and triggers a retry', async () => {
      const { fixture, wal } = await tenEntries()
      await consumerAt(wal, 4)
      fixture.setDisk('full')
      const pending = wal.append('waits')
      await until(() => wal.status === 'paused')
      await wal.truncateBefore(3, KEEP_HELD)
      expect([wal.status, wal.firstIndex]).toEqual(['paused', 3])
      fixture.setDisk('ok')
      await wal.truncateBefore(11, KEEP_HELD)
      expect([await pending, wal.status, wal.firstIndex]).toEqual([11, 'open', 5])
    })
  })
}
