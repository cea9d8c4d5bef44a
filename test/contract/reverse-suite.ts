import { describe, expect, test } from 'vitest'
import { bytes, text } from '../../src/codec/encodings/encoding.js'
import type { EntryMetadata } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import type { From } from '../../src/common/types/reading.js'
import {
  collectChunks,
  collectData,
  collectEntries,
  collectIndexes,
  type FixtureFactory,
  fill,
  range,
  spyTextEncoding,
} from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'

export function reverseSuite(createFixture: FixtureFactory): void {
  const down = (last: number, first: number) => range(first, last).reverse()

  async function openFilled(count: number): Promise<Wal<string>> {
    const wal = await createFixture().open()
    await fill(wal, count)
    return wal
  }

  describe('reverse', () => {
    const reverse = true

    test('yields the entries of a forward replay in reverse order', async () => {
      const wal = await openFilled(0)
      for (let n = 1; n <= 700; n += 7) await wal.appendBatch(range(n, n + 6).map(i => `entry ${i}`))
      const forwards = await collectEntries(wal.replay())
      expect(await collectEntries(wal.replay({ reverse }))).toEqual(forwards.reverse())
      expect(await collectIndexes(wal.replay({ reverse: false, from: 699 }))).toEqual([699, 700])
    })

    const cases: [string, { from?: From; to?: number }, number[]][] = [
      ['the defaults', {}, down(20, 5)],
      ["from 'start'", { from: 'start' }, down(20, 5)],
      ["from 'end'", { from: 'end' }, []],
      ['from an index', { from: 17 }, down(20, 17)],
      ['from the next index', { from: 21 }, []],
      ['from and to', { from: 7, to: 9 }, [9, 8, 7]],
      ['to beyond the end', { from: 19, to: 99 }, [20, 19]],
      ['to before from', { from: 7, to: 6 }, []],
      ['to before the first', { to: 4 }, []],
    ]
    test.each(cases)('yields the expected range for %s', async (_what, options, expected) => {
      const wal = await openFilled(20)
      await wal.truncateBefore(5)
      expect(await collectIndexes(wal.replay({ ...options, reverse }))).toEqual(expected)
    })

    test.each([
      ['below 1', 0, 'WAL_INDEX_OUT_OF_RANGE'],
      ['above lastIndex + 1', 22, 'WAL_INDEX_OUT_OF_RANGE'],
      ['below firstIndex', 4, 'WAL_TRUNCATED'],
    ] as const)('fails the first read if from is %s', async (_what, from, code) => {
      const wal = await openFilled(20)
      await wal.truncateBefore(5)
      await walError(wal.replay({ from, reverse }).next(), code)
    })

    test('stops at the first entry at or after from.timestamp', async () => {
      const wal = await openFilled(0)
      for (const timestamp of [10, 30, 20, 40]) await wal.append('x', { timestamp })
      expect(await collectIndexes(wal.replay({ from: { timestamp: 25 }, reverse }))).toEqual([4, 3, 2])
      expect(await collectIndexes(wal.replay({ from: { timestamp: 41 }, reverse }))).toEqual([])
    })

    test('yields nothing for an empty or fully truncated log', async () => {
      const wal = await openFilled(0)
      expect(await collectIndexes(wal.replay({ reverse }))).toEqual([])
      await fill(wal, 3)
      await wal.truncateBefore(4)
      expect(await collectIndexes(wal.replay({ reverse }))).toEqual([])
    })

    test('starts at the committed index at the time of the call', async () => {
      const wal = await openFilled(3)
      const cursor = wal.replay({ reverse })
      await fill(wal, 3)
      expect(cursor.nextIndex).toBe(3)
      expect(await collectIndexes(cursor)).toEqual([3, 2, 1])
      expect([cursor.nextIndex, cursor.caughtUp]).toEqual([0, true])
    })

    test('yields descending chunks that respect the limits and report their range', async () => {
      const wal = await createFixture().openAs(bytes())
      for (let n = 0; n < 300; n++) void wal.append(Buffer.alloc(100))
      await wal.sync()
      for (const [options, largest] of [
        [{ chunkMaxBytes: 1000 }, 10],
        [{ chunkMaxEntries: 7 }, 7],
      ] as const) {
        const chunks = await collectChunks(wal.replay({ ...options, reverse }))
        expect(chunks.flatMap(chunk => chunk.map(({ index }) => index))).toEqual(down(300, 1))
        for (const chunk of chunks) {
          expect([chunk.firstIndex, chunk.lastIndex]).toEqual([chunk.at(-1)?.index, chunk[0]?.index])
          expect(chunk.length).toBeLessThanOrEqual(largest)
        }
      }
    })

    test('yields entries larger than a chunk', async () => {
      const wal = await createFixture().openAs(bytes())
      for (const size of [10, 3_000_000, 10, 2_000_000, ...Array.from({ length: 30 }, () => 200_000)])
        await wal.append(Buffer.alloc(size, size % 251))
      const sizes = (await collectEntries(wal.replay({ reverse }))).map(({ data }) => data.length)
      expect(sizes).toEqual([...Array.from({ length: 30 }, () => 200_000), 2_000_000, 10, 3_000_000, 10])
    })

    test('calls filter in descending order and filterMetadata before decoding', async () => {
      const { encoding, decoded } = spyTextEncoding()
      const wal = await createFixture().openAs(encoding)
      await fill(wal as Wal<string>, 100)
      decoded.length = 0
      const filteredIndexes: number[] = []
      const cursor = wal.replay({
        reverse,
        filterMetadata: ({ index }: EntryMetadata) => index % 10 === 0,
        filter: ({ index }) => {
          filteredIndexes.push(index)
          return index !== 50
        },
      })
      expect(await collectIndexes(cursor)).toEqual([100, 90, 80, 70, 60, 40, 30, 20, 10])
      expect(filteredIndexes).toEqual([100, 90, 80, 70, 60, 50, 40, 30, 20, 10])
      expect(new Set(decoded).size).toBe(10)
    })

    test('reports a filter or decode error after yielding the higher entries', async () => {
      const encoding = text()
      const decode = (stored: Buffer) => {
        if (String(stored) === 'entry 30') throw new RangeError('not this one')
        return String(stored)
      }
      const wal = await createFixture().openAs({ ...encoding, decode })
      await fill(wal as Wal<string>, 100)
      for (const [options, rejected] of [
        [{}, 30],
        [{ filter: ({ index }: EntryMetadata) => index > 60 || Boolean(JSON.parse('no JSON')) }, 60],
        [{ filterMetadata: ({ index }: EntryMetadata) => index > 77 || Boolean(JSON.parse('no JSON')) }, 77],
      ] as const) {
        const seen: number[] = []
        const reading = (async () => {
          for await (const { index } of wal.replay({ ...options, reverse })) seen.push(index)
        })()
        await expect(reading).rejects.toThrow()
        expect(seen).toEqual(down(100, rejected + 1))
      }
    })

    test('copies the data with copy: true', async () => {
      const wal = await createFixture().openAs(bytes())
      for (const one of ['a', 'bc']) await wal.append(one)
      const [last] = await collectEntries(wal.replay({ reverse, copy: true }))
      expect([last?.data.buffer.byteLength, String(last?.data)]).toEqual([2, 'bc'])
    })

    test('fails with WAL_TRUNCATED if entries that it yielded are truncated', async () => {
      const wal = await openFilled(500)
      const cursor = wal.replay({ reverse })
      await cursor.next()
      await wal.truncateAfter(400)
      expect(await walError(cursor.next(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'after', firstIndex: 401 })
      const fresh = wal.replay({ reverse })
      await wal.truncateAfter(300)
      await fill(wal, 5)
      expect(await collectIndexes(fresh)).toEqual(down(300, 1))
    })

    test('shows where it stopped after such a failure', async () => {
      const wal = await openFilled(20)
      const cursor = wal.replay({ reverse, chunkMaxEntries: 1 })
      await cursor.next()
      await wal.truncateAfter(10)
      await walError(cursor.next(), 'WAL_TRUNCATED')
      expect(cursor.nextIndex).toBe(19)
    })

    test('ends at the new first index after a head truncation, or fails if from was explicit', async () => {
      const wal = await openFilled(500)
      const [open, named] = [wal.replay({ reverse }), wal.replay({ from: 1, reverse })]
      await open.next()
      await named.next()
      await wal.truncateBefore(100)
      expect(await collectIndexes(open)).toEqual(down(499, 100))
      const seen: number[] = []
      const reading = (async () => {
        for await (const { index } of named) seen.push(index)
      })()
      expect(await walError(reading, 'WAL_TRUNCATED')).toMatchObject({ lost: 'before' })
      expect(seen).toEqual(down(499, 100))
    })

    test('handles abort, break and close() like a forward replay', async () => {
      const wal = await openFilled(2000)
      const controller = new AbortController()
      const cursor = wal.replay({ reverse, signal: controller.signal, chunkMaxEntries: 5 })
      await cursor.next()
      controller.abort(new RangeError('enough'))
      await expect(cursor.next()).rejects.toThrow('enough')
      for await (const { index } of wal.replay({ reverse })) if (index < 1990) break
      const open = wal.replay({ reverse })
      await open.next()
      expect(wal.stats().cursors).toBeGreaterThan(0)
      await wal.close()
      await walError(collectIndexes(open), 'WAL_CLOSED')
      expect(wal.stats().cursors).toBe(0)
    })

    test('must be a boolean and is rejected by tail()', async () => {
      const wal = await openFilled(1)
      expect(() => wal.tail({ reverse } as never)).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
      expect(() => wal.replay({ reverse: 1 } as never)).toThrow(TypeError)
    })

    test('includes entries written before reopening', async () => {
      const fixture = createFixture()
      const before = await fixture.open()
      await fill(before, 150)
      await before.close()
      const wal = await fixture.open()
      await fill(wal, 3)
      expect(await collectData(wal.replay({ reverse }))).toEqual(down(153, 1).map(n => `entry ${n}`))
    })
  })
}
