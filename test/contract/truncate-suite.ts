import { describe, expect, test } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import type { Cursor } from '../../src/common/types/reading.js'
import {
  appendEach,
  collectData,
  collectIndexes,
  fileLogTest,
  fill,
  range,
  type SimulatedFixtureFactory,
  watermarks,
} from '../helpers/log-fixture.js'
import { rejection, turns, until, walError } from '../helpers/waiting.js'

export function truncateSuite(createFixture: SimulatedFixtureFactory): void {
  const fileTest = fileLogTest(createFixture)

  describe('truncateBefore', () => {
    fileTest('sets firstIndex, deletes the segments below it and survives reopening', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ rotation: { maxEntries: 10 } })
      await fill(wal, 35)
      await wal.truncateBefore(25)
      expect([wal.firstIndex, wal.lastIndex, wal.segments()[0]?.id]).toEqual([25, 35, 3])
      expect(await collectIndexes(wal.replay())).toEqual(range(25, 35))
      await wal.close()
      const reopened = await fixture.open()
      expect([reopened.firstIndex, reopened.lastIndex]).toEqual([25, 35])
      expect(await collectIndexes(reopened.replay())).toEqual(range(25, 35))
    })

    test('does nothing at or below firstIndex, and empties the log at lastIndex + 1', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await fill(wal, 5)
      for (const n of [-1, 0, 1]) await wal.truncateBefore(n)
      expect(wal.firstIndex).toBe(1)
      await wal.truncateBefore(6)
      expect([wal.firstIndex, wal.lastIndex]).toEqual([6, 5])
      await wal.close()
      const reopened = await fixture.open()
      expect([reopened.firstIndex, reopened.lastIndex, await reopened.append('on')]).toEqual([6, 5, 6])
    })

    test('can remove entries that are not committed yet', async () => {
      const wal = await createFixture().open()
      const appended = wal.append('a')
      await wal.truncateBefore(2)
      expect([await appended, wal.firstIndex, wal.lastIndex]).toEqual([1, 2, 1])
    })

    test('delays a version conflict until the key is removed, so that one retry succeeds', async () => {
      const wal = await createFixture().open()
      await wal.append('old', { key: 'only' })
      const update = async () => wal.append('new', { key: 'only', expectedVersion: await wal.version('only') })
      const truncation = wal.truncateBefore(2, { keepHeld: false })
      await walError(wal.append('stale', { key: 'only', expectedVersion: 1 }), 'WAL_WRONG_EXPECTED_VERSION')
      expect([wal.firstIndex, await update()]).toEqual([2, 2])
      await truncation
    })

    test('works while the log is paused and triggers a retry', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ rotation: { maxEntries: 5 } })
      await fill(wal, 12)
      fixture.setDisk('full')
      const pending = wal.append('held')
      await until(() => wal.status === 'paused')
      await wal.truncateBefore(6)
      expect([wal.status, wal.firstIndex]).toEqual(['paused', 6])
      fixture.setDisk('ok')
      await wal.truncateBefore(11)
      expect(await pending).toBe(13)
      expect([wal.status, wal.firstIndex]).toEqual(['open', 11])
    })
  })

  describe('truncateAfter', () => {
    test('sets lastIndex across segments and inside batches, and survives reopening', async () => {
      for (const n of [34, 25, 20, 12, 1]) {
        const fixture = createFixture()
        const wal = await fixture.open({ rotation: { maxEntries: 10 } })
        await fill(wal, 15)
        await wal.appendBatch(range(16, 25).map(index => `entry ${index}`))
        await fill(wal, 10)
        await wal.truncateAfter(n)
        expect(watermarks(wal)).toEqual([n, n, n])
        expect(await collectIndexes(wal.replay())).toEqual(range(1, n))
        expect(await wal.append('new')).toBe(n + 1)
        await wal.close()
        const reopened = await fixture.open()
        const old = range(1, n).map(index => `entry ${index}`)
        expect(await collectData(reopened.replay())).toEqual([...old, 'new'])
        expect(reopened.recoveryReport.clean).toBe(true)
      }
    })

    test('empties the log at firstIndex - 1, and does nothing at lastIndex', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await fill(wal, 9)
      await wal.truncateBefore(4)
      await wal.truncateAfter(9)
      expect([wal.firstIndex, wal.lastIndex]).toEqual([4, 9])
      await wal.truncateAfter(3)
      expect([wal.firstIndex, ...watermarks(wal)]).toEqual([4, 3, 3, 3])
      await wal.close()
      const reopened = await fixture.open()
      expect([reopened.firstIndex, reopened.lastIndex, await reopened.append('on')]).toEqual([4, 3, 4])
    })

    test('restores the default term to that of the new last entry', async () => {
      const wal = await createFixture().open()
      for (const term of [1, 2, 3, 4]) await wal.append('x', { term })
      await wal.truncateAfter(2)
      await wal.append('y')
      expect((await wal.get(3)).term).toBe(2)
    })

    test('makes cursors discard their read-ahead and continue with the new entries', async () => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      for (const yielded of [0, 1, 4, 5]) {
        const cursor = wal.tail()
        const seen: string[] = []
        for (let n = 0; n < yielded; n++) seen.push((await cursor.next()).value?.data ?? '')
        await wal.truncateAfter(5)
        for (const n of [6, 7, 8]) await wal.append(`entry ${n}`)
        for await (const { data } of cursor) if (seen.push(data) === 8) break
        expect(seen).toEqual(range(1, 8).map(index => `entry ${index}`))
      }
    })

    test('fails a cursor that yielded removed entries, even if it has more buffered', async () => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      const cursor = wal.tail()
      for (let n = 0; n < 7; n++) await cursor.next()
      await wal.truncateAfter(5)
      expect(await walError(cursor.next(), 'WAL_TRUNCATED')).toMatchObject({
        lost: 'after',
        firstIndex: 6,
        lastIndex: 7,
      })
      expect(await cursor.next()).toEqual({ value: undefined, done: true })
    })

    test('never makes a concurrent reader repeat or skip an entry', async () => {
      for (let delay = 0; delay < 30; delay++) {
        const fixture = createFixture()
        const wal = await fixture.open()
        await fill(wal, 10)
        const seen: number[] = []
        const cursor = wal.tail({ from: 4, to: 12, filter: ({ index }) => index !== 5 })
        const reading = (async () => {
          for await (const { index } of cursor) seen.push(index)
        })().catch(error => error.code)
        for (let n = 0; n < delay; n++) await Promise.resolve()
        await wal.truncateAfter(6)
        await Promise.all(range(7, 12).map(n => wal.append(`new ${n}`)))
        const code = await reading
        const all = [4, ...range(6, 12)]
        if (code === undefined) expect(seen).toEqual(all)
        else expect([code, seen.length > 2, seen]).toEqual(['WAL_TRUNCATED', true, all.slice(0, seen.length)])
      }
    })

    test('applies to cursors that start from a timestamp', async () => {
      const wal = await createFixture().open()
      for (const n of range(1, 10)) await wal.append(`${n}`, { timestamp: n * 10 })
      const [left, gone, seeking] = [45, 75, 75].map(timestamp => wal.tail({ from: { timestamp }, to: 11 }))
      await wal.truncateAfter(5)
      const first = seeking?.next()
      for (const n of range(6, 11)) await wal.append(`new ${n}`, { timestamp: 0 })
      expect(await collectIndexes(left as Cursor<string>)).toEqual(range(5, 11))
      expect(await collectIndexes(gone as Cursor<string>)).toEqual(range(6, 11))
      expect((await first)?.value?.index).toBe(6)
    })

    test('ends a running replay at the new last index', async () => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      const cursor = wal.replay({ chunkMaxBytes: 1 })
      await cursor.next()
      await wal.truncateAfter(4)
      await wal.appendBatch(range(5, 12).map(String))
      expect(await collectIndexes(cursor)).toEqual([2, 3, 4])
    })

    describe.each([{}, { key: 'only' }, { keyPrefix: 'on' }])(
      'and a batch that reuses the indexes, with %j',
      selection => {
        /** Opens a read of entries 1 to 4, and then replaces the last two with three others. */
        async function replaceTailDuring<R>(read: (wal: Wal<string>) => R): Promise<R> {
          const wal = await createFixture().open()
          await wal.appendBatch(['1', '2', '3', '4'], { key: 'only' })
          const reader = read(wal)
          await wal.truncateAfter(2)
          await wal.appendBatch(['new 3', 'new 4', 'new 5'], { key: 'only' })
          return reader
        }

        test.each([false, true])('ends a replay at the cut (reverse: %s)', async reverse => {
          const cursor = await replaceTailDuring(wal => wal.replay({ ...selection, reverse }))
          expect(await collectData(cursor)).toEqual(reverse ? ['2', '1'] : ['1', '2'])
        })

        test('fails a tail at the cut if its entry `to` was removed', async () => {
          const cursor = await replaceTailDuring(wal => wal.tail({ ...selection, to: 4 }))
          expect([(await cursor.next()).value?.data, (await cursor.next()).value?.data]).toEqual(['1', '2'])
          await expect(cursor.next()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex: 3 })
        })

        test.each([
          { to: 2, expected: ['1', '2'] },
          { to: 5, expected: ['1', '2', 'new 3', 'new 4', 'new 5'] },
        ])('completes a tail whose entry `to` was kept or did not exist ($to)', async ({ to, expected }) => {
          expect(await collectData(await replaceTailDuring(wal => wal.tail({ ...selection, to })))).toEqual(expected)
        })
      },
    )

    test('fails a tail whose entry `to` was removed, although a later truncation is above the cut', async () => {
      const wal = await createFixture().open()
      await wal.appendBatch(['1', '2', '3', '4'])
      const cursor = wal.tail({ to: 4 })
      await wal.truncateAfter(2)
      await wal.appendBatch(['new 3', 'new 4'])
      await wal.truncateAfter(3)
      await expect(collectData(cursor)).rejects.toMatchObject({ code: 'WAL_TRUNCATED', firstIndex: 3 })
    })

    test('fails the replay of a key whose replacement reuses an index', async () => {
      const wal = await createFixture().open()
      await wal.appendBatch(['1', '2', '3'], { key: 'only' })
      const cursor = wal.replay({ key: 'only' })
      await wal.truncateAfter(2)
      await wal.append('snapshot', { key: 'only', deletes: 'earlier' })
      await expect(cursor.next()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', key: 'only' })
    })
  })

  describe('entries larger than the read window', () => {
    test('are truncated and kept correctly', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      const large = ['a', 'b', 'c'].map(letter => letter.repeat(3_000_000))
      await wal.appendBatch(['small', ...large, 'after'])
      await wal.append('last')
      await wal.truncateAfter(3)
      await wal.append('new')
      const kept = ['small', ...large.slice(0, 2), 'new']
      expect(await collectData(wal.replay())).toEqual(kept)
      await wal.close()
      const reopened = await fixture.open()
      expect((await reopened.getRange(1, 4)).map(entry => entry.data)).toEqual(kept)
      await reopened.truncateAfter(1)
      expect(await collectData(reopened.replay())).toEqual(['small'])
    })
  })

  describe('reset', () => {
    test.each([[1000], [3], [1]])('to %i empties the log', async nextIndex => {
      const fixture = createFixture()
      const wal = await fixture.open({ rotation: { maxEntries: 4 } })
      await fill(wal, 10)
      await wal.reset(nextIndex)
      expect([wal.firstIndex, ...watermarks(wal)]).toEqual([nextIndex, nextIndex - 1, nextIndex - 1, nextIndex - 1])
      expect(await collectIndexes(wal.replay())).toEqual([])
      await appendEach(wal, 'a', 'b')
      await wal.close()
      const reopened = await fixture.open()
      expect([reopened.firstIndex, reopened.lastIndex]).toEqual([nextIndex, nextIndex + 1])
      expect(await collectData(reopened.replay())).toEqual(['a', 'b'])
      if (createFixture.hasFiles !== false) expect(reopened.segments()).toHaveLength(1)
    })

    test('fails cursors that have yielded entries, and moves the others to the new start', async () => {
      const wal = await createFixture().open()
      await fill(wal, 3)
      const [read, fresh] = [wal.tail(), wal.tail({ to: 50 })]
      await read.next()
      await wal.reset(50)
      await walError(read.next(), 'WAL_TRUNCATED')
      const first = fresh.next()
      await wal.append('fifty')
      expect((await first).value).toMatchObject({ index: 50, data: 'fifty' })
    })
  })

  describe('out of range', () => {
    test.each([
      ['truncateBefore', 12],
      ['truncateBefore', 1.5],
      ['truncateAfter', 11],
      ['truncateAfter', 3],
      ['truncateAfter', Number.NaN],
      ['reset', 0],
      ['reset', -1],
      ['reset', 2.5],
      ['reset', Number.MAX_SAFE_INTEGER + 1],
    ] as const)('%s(%d) rejects with WAL_INDEX_OUT_OF_RANGE and changes nothing', async (call, n) => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      await wal.truncateBefore(5)
      await walError(wal[call](n), 'WAL_INDEX_OUT_OF_RANGE')
      expect([wal.firstIndex, wal.lastIndex]).toEqual([5, 10])
    })

    test.each([['truncateBefore'], ['truncateAfter'], ['reset']] as const)(
      '%s rejects a non-number with a TypeError',
      async call => {
        const wal = await createFixture().open()
        expect(await rejection(wal[call]('1' as never))).toBeInstanceOf(TypeError)
        expect(await rejection(wal[call](undefined as never))).toBeInstanceOf(TypeError)
      },
    )
  })

  test('cursors yield contiguous entries during head and tail truncations', async () => {
    const fixture = createFixture()
    const wal = await fixture.open({ rotation: { maxEntries: 6 } })
    await fill(wal, 60)
    const readers = range(1, 10).map(async n => {
      const seen: number[] = []
      try {
        for await (const { index } of wal.tail({ chunkMaxBytes: n * 40 })) {
          seen.push(index)
          await turns(n % 3)
        }
      } catch (error) {
        return { seen, code: (error as { code: string }).code }
      }
      return { seen, code: 'ended' }
    })
    for (let round = 0; round < 8; round++) {
      await turns(3)
      await wal.truncateBefore(wal.firstIndex + 5)
      await wal.truncateAfter(wal.lastIndex - 2)
      await fill(wal, 3)
    }
    await wal.close()
    for (const { seen, code } of await Promise.all(readers)) {
      expect(['WAL_TRUNCATED', 'WAL_CLOSED', 'ended']).toContain(code)
      const first = seen[0] ?? 1
      expect(seen).toEqual(range(first, first + seen.length - 1))
    }
  })
}
