import { describe, expect, test } from 'vitest'
import type { MarkedCursor, TailOptions } from '../../src/core/types.js'
import { turns, until } from '../helpers/waiting.js'
import { type FixtureFactory, fill, range } from './fixture.js'

export function markerSuite(createFixture: FixtureFactory): void {
  /** Reads in the background: indexes of entries, and `end N` for a marker. */
  function readInBackground(cursor: MarkedCursor<string>): { seen: (number | string)[]; done: Promise<void> } {
    const seen: (number | string)[] = []
    const read = async () => {
      for await (const item of cursor) seen.push('marker' in item ? `end ${item.index}` : item.index)
    }
    return { seen, done: read() }
  }

  describe('markers', () => {
    test('one follows the last committed entry, and no more while the tail keeps up', async () => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      const { seen, done } = readInBackground(wal.tail({ markers: true }))
      await until(() => seen.length === 11)
      expect(seen).toEqual([...range(1, 10), 'end 10'])
      await fill(wal, 2)
      await until(() => seen.length === 13)
      await turns()
      expect(seen.slice(11)).toEqual([11, 12])
      await wal.close()
      await done
    })

    test('one is yielded immediately if there is nothing to read', async () => {
      const wal = await createFixture().open()
      const empty = readInBackground(wal.tail({ markers: true }))
      await until(() => empty.seen.length === 1)
      await fill(wal, 3)
      const late = readInBackground(wal.tail({ markers: true, from: 'end' }))
      const byTime = readInBackground(wal.tail({ markers: true, from: { timestamp: Number.MAX_SAFE_INTEGER } }))
      await until(() => empty.seen.length === 4 && late.seen.length === 1 && byTime.seen.length === 1)
      expect([empty.seen, late.seen, byTime.seen]).toEqual([['end 0', 1, 2, 3], ['end 3'], ['end 3']])
      await wal.close()
      await Promise.all([empty.done, late.done, byTime.done])
    })

    test('bypass filters and do not affect nextIndex or chunk ranges', async () => {
      const wal = await createFixture().open()
      await fill(wal, 4)
      const cursor = wal.tail({ markers: true, filter: ({ index }) => index < 3, filterMetadata: () => true })
      const chunks = cursor.chunks()
      const items: unknown[] = []
      while (!items.includes('marker')) {
        const { value } = await chunks.next()
        for (const item of value ?? []) items.push('marker' in item ? 'marker' : item.index)
        if (items.includes('marker')) expect([value?.length, value?.firstIndex, value?.lastIndex]).toEqual([1, 5, 4])
      }
      expect(items).toEqual([1, 2, 'marker'])
      expect([cursor.nextIndex, cursor.caughtUp]).toEqual([5, true])
      await chunks.return?.()
    })

    test('report the new last index after a truncation', async () => {
      const wal = await createFixture().open()
      await fill(wal, 4)
      const cursor = wal.tail({ markers: true })
      for (let n = 1; n <= 2; n++) await cursor.next()
      await wal.truncateAfter(2)
      expect((await cursor.next()).value).toEqual({ marker: 'caughtUp', index: 2 })
      await cursor.return?.()
    })

    test('are not yielded for unread entries that reset() removed', async () => {
      const wal = await createFixture().open()
      await fill(wal, 4)
      const cursor = wal.tail({ markers: true })
      await cursor.next()
      await wal.reset(10)
      await expect(cursor.next()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'before' })
    })

    test('are disabled by markers: false and rejected by replay()', async () => {
      const wal = await createFixture().open()
      await fill(wal, 2)
      const seen: number[] = []
      for await (const { index } of wal.tail({ markers: false } as TailOptions<string>)) {
        seen.push(index)
        if (index === 2) void wal.append('third')
        if (index === 3) break
      }
      expect(seen).toEqual([1, 2, 3])
      expect(() => wal.replay({ markers: true } as never)).toThrow(
        expect.objectContaining({ code: 'WAL_INVALID_OPTION' }),
      )
    })
  })
}
