import { describe, expect, test } from 'vitest'
import type { LogBackend } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import type { Wal } from '../../src/common/types/log.js'
import { collectData, type FixtureFactory, fileLogTest } from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'

const producer = (sequence: number) => ({ producer: { id: 'p', sequence } })
const backendOf = (wal: Wal<string>) => internalsOf(wal)!.log as LogBackend<string, string>

async function storedState(wal: Wal<string>) {
  const lease = backendOf(wal).writer.conditions.lease('p')
  return lease.stored().finally(lease.release)
}

export function emptyBatchSuite(createFixture: FixtureFactory): void {
  describe('an empty batch with a producer', () => {
    test('advances the sequence through every write method, and survives reopening', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      expect(await wal.appendBatch([], producer(1))).toEqual({ firstIndex: 1, lastIndex: 0, count: 0 })
      expect(await wal.lastSequence('p')).toBe(1n)
      await wal.append('entry', producer(2))
      await wal.appendEntries([], producer(3))
      expect(await wal.lastSequence('p')).toBe(3n)
      await wal.transaction().commit(producer(4))
      expect(await wal.lastSequence('p')).toBe(4n)
      await wal.close()

      const reopened = await fixture.open()
      expect([await reopened.lastSequence('p'), await collectData(reopened.replay())]).toEqual([4n, ['entry']])
    })

    test('leaves nothing in the backlog', async () => {
      const wal = await createFixture().open()
      await wal.appendBatch([], producer(1))
      expect(wal.stats()).toMatchObject({ pendingBytes: 0, pendingEntries: 0 })
    })

    test('is ordered with appends that are not awaited', async () => {
      const wal = await createFixture().open()
      const calls = [1, 2, 3, 4, 5, 6].map(n => wal.appendBatch(n % 2 === 0 ? [] : [`${n}`], producer(n)))
      await walError(wal.append('late', producer(5)), 'WAL_DUPLICATE')
      expect(await wal.lastSequence('p')).toBe(6n)
      await Promise.all(calls)
      expect(await collectData(wal.replay())).toEqual(['1', '3', '5'])
    })

    test('is ignored at or below the stored sequence, without any check', async () => {
      const wal = await createFixture().open()
      const appended = wal.append('entry', producer(5))
      await wal.appendBatch([], producer(5))
      // The caller may now acknowledge its source, so the sequence must be committed.
      expect(await wal.lastSequence('p')).toBe(5n)
      await appended
      const lease = backendOf(wal).writer.conditions.lease('p')
      await wal.appendBatch([], { ...producer(4), expectedLastIndex: 9, key: 'a', expectedVersion: 9 })
      await walError(wal.appendBatch([], producer(6)), 'WAL_PRODUCER_ACTIVE')
      lease.release()
      await walError(wal.appendBatch([], { ...producer(6), expectedLastIndex: 9 }), 'WAL_WRONG_EXPECTED_INDEX')
      await walError(wal.append('again', producer(5)), 'WAL_DUPLICATE')
    })

    test('makes entries at its sequence a mismatch, also after reopening', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.appendBatch([], producer(5))
      await walError(wal.append('never stored', producer(5)), 'WAL_MISMATCH')
      await wal.close()
      const reopened = await fixture.open()
      await walError(reopened.append('never stored', producer(5)), 'WAL_MISMATCH')
      expect(await reopened.append('next', producer(6))).toBe(1)
    })

    for (const mode of ['awaited', 'pending'])
      fileLogTest(createFixture)(`is undone by truncateAfter() only if its entry is removed (${mode})`, async () => {
        const fixture = createFixture()
        const wal = await fixture.open()
        const calls = [[], ['1'], [], ['2'], []].map((data, i) => wal.appendBatch(data, producer(i + 1)))
        const outcomes = Promise.all(calls.map(call => call.then(() => 'ok').catch(error => error.code)))
        if (mode === 'awaited') await outcomes
        await wal.truncateAfter(1)
        expect(await outcomes).toEqual(['ok', 'ok', 'ok', 'ok', 'ok'])
        expect(await wal.lastSequence('p')).toBe(3n)
        await wal.close()

        const reopened = await fixture.open()
        expect(await reopened.lastSequence('p')).toBe(3n)
        await reopened.truncateAfter(0)
        expect(await reopened.lastSequence('p')).toBe(1n)
        await reopened.reset(1)
        expect(await reopened.lastSequence('p')).toBeUndefined()
      })
  })

  test('the checksum of a batch is stored with its explicit sequence and rolls back with it', async () => {
    const fixture = createFixture()
    const wal = await fixture.open()
    for (const sequence of [1, 2]) {
      const batchChecksum = 0xffff_fff0 + sequence
      await backendOf(wal).appendBatch([{ data: 'entry' }], { producer: { id: 'p', sequence, batchChecksum } })
    }
    await wal.close()

    const reopened = await fixture.open()
    expect(await storedState(reopened)).toEqual({ id: 'p', sequence: 2n, batchChecksum: 0xffff_fff2 })
    await reopened.truncateAfter(1)
    expect(await storedState(reopened)).toEqual({ id: 'p', sequence: 1n, batchChecksum: 0xffff_fff1 })
    await reopened.append('without a checksum', producer(2))
    expect(await storedState(reopened)).toEqual({ id: 'p', sequence: 2n })
  })
}
