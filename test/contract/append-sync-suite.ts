import { describe, expect, test } from 'vitest'
import { bytes } from '../../src/codec/encodings/encoding.js'
import type { WalErrorCode } from '../../src/core/errors.js'
import type { Wal } from '../../src/core/types.js'
import { turns, walError } from '../helpers/waiting.js'
import { collectData, type FixtureFactory, range, type SimulatedFixtureFactory, watermarks } from './fixture.js'

function refusal(code: WalErrorCode) {
  return expect.objectContaining({ code })
}

/** As an HTTP handler does that may not wait: again once the way is free. */
async function appendWhenFree<In>(wal: Wal<unknown, In>, data: In): Promise<number> {
  for (;;) {
    try {
      return wal.appendSync(data)
    } catch (error) {
      if ((error as { code?: string }).code !== 'WAL_BACKPRESSURE') throw error
      await wal.drained()
    }
  }
}

/** Appending in a blocking way. */
export function appendSyncSuite(makeWorld: FixtureFactory): void {
  describe('appendSync', () => {
    test('returns the index of what is committed and durable, to be read at once', async () => {
      const wal = await makeWorld().open()
      expect([wal.appendSync('a'), wal.appendSync('b')]).toEqual([1, 2])
      expect(watermarks(wal)).toEqual([2, 2, 2])
      expect([wal.getSync(2).data, await collectData(wal.replay())]).toEqual(['b', ['a', 'b']])
    })

    test('commits with it what was accepted before, in order', async () => {
      const wal = await makeWorld().open()
      const before = wal.append('a')
      wal.submit('b')
      const batch = wal.appendBatch(['c', 'd'])
      expect(wal.appendSync('e')).toBe(5)
      expect(watermarks(wal)).toEqual([5, 5, 5])
      expect(await Promise.all([before, batch])).toEqual([1, { firstIndex: 3, lastIndex: 4, count: 2 }])
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c', 'd', 'e'])
    })

    test('goes between awaited appends, and wakes who waits', async () => {
      const wal = await makeWorld().open()
      const tail = wal.tail()[Symbol.asyncIterator]()
      const first = tail.next()
      const waited = wal.waitForCommit(1)
      for (let i = 0; i < 20; i++) {
        expect(wal.appendSync(`sync ${i}`)).toBe(2 * i + 1)
        expect(await wal.append(`async ${i}`)).toBe(2 * i + 2)
      }
      await waited
      expect((await first).value?.data).toBe('sync 0')
      expect(await collectData(wal.replay({ from: 39 }))).toEqual(['sync 19', 'async 19'])
    })

    test('takes every size, and the options of submit', async () => {
      const world = makeWorld()
      const wal = await world.openAs(bytes())
      const sizes = [0, 1, 4095, 4096, 4097, 100_000, 3_000_000, 5]
      for (const size of sizes) await appendWhenFree(wal, Buffer.alloc(size, size))
      expect((await collectData(wal.replay())).map(data => data.length)).toEqual(sizes)
      const index = wal.appendSync('x', { term: 7, timestamp: 5, headers: { a: 'b' }, expectedLastIndex: sizes.length })
      expect(await wal.get(index)).toMatchObject({ term: 7, timestamp: 5, headers: { a: 'b' } })
    })

    test('goes on over segments, once the event loop turns, and after a reopening', async () => {
      const world = makeWorld()
      const wal = await world.open({ rotation: { maxEntries: 3 } })
      for (const i of range(1, 30)) {
        expect(await appendWhenFree(wal, `entry ${i}`)).toBe(i)
        if (i % 2 === 0) await turns(3)
      }
      await wal.rotate()
      expect(wal.segments().length).toBeGreaterThan(3)
      await wal.close()
      const again = await world.open({ rotation: { maxEntries: 3 } })
      expect(await collectData(again.replay())).toEqual(range(1, 30).map(i => `entry ${i}`))
      expect(await appendWhenFree(again, 'more')).toBe(31)
    })

    test('throws what submit throws, with nothing accepted', async () => {
      const wal = await makeWorld().open({ maxEntryBytes: 10 })
      wal.appendSync('a')
      expect(() => wal.appendSync('x'.repeat(11))).toThrow(refusal('WAL_ENTRY_TOO_LARGE'))
      expect(() => wal.appendSync('b', { expectedLastIndex: 5 })).toThrow(refusal('WAL_WRONG_EXPECTED_INDEX'))
      expect(() => wal.appendSync('b', { term: -1 })).toThrow(refusal('WAL_INVALID_ENTRY'))
      expect(() => wal.appendSync(5 as never)).toThrow(TypeError)
      expect(() => wal.appendSync('b', { sgnal: 1 } as never)).toThrow(/'sgnal'/)
      expect([wal.appendSync('b'), await collectData(wal.replay())]).toEqual([2, ['a', 'b']])
      await wal.close()
      expect(() => wal.appendSync('c')).toThrow(refusal('WAL_CLOSED'))
    })
  })
}

/** What only a world shows in which the disk does what the test says. */
export function heldAppendSyncSuite(makeWorld: SimulatedFixtureFactory): void {
  describe('appendSync', () => {
    test('behind a commit that is being written throws WAL_BACKPRESSURE; drained() tells when it is over', async () => {
      const world = makeWorld()
      const wal = await world.open()
      await wal.append('a')
      world.setDisk('held')
      const held = wal.append('b')
      await turns(3)
      expect(() => wal.appendSync('c')).toThrow(refusal('WAL_BACKPRESSURE'))
      expect(wal.lastIndex).toBe(2)
      const drained = wal.drained()
      world.setDisk('ok')
      await drained
      expect([wal.appendSync('c'), await held]).toEqual([3, 2])
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c'])
    })

    test('gives each entry the time of its own call, however long the turn lasts', async () => {
      const world = makeWorld()
      const wal = await world.open()
      for (let i = 0; i < 3; i++) {
        wal.appendSync('a')
        world.clock.block(300)
      }
      expect((await wal.getRange(1, 3)).map(({ timestamp }) => timestamp)).toEqual([0, 300, 600])
    })

    test('finds no space: the log is paused, the entry is not accepted, resume() goes on', async () => {
      const world = makeWorld()
      const wal = await world.open()
      wal.appendSync('a', { term: 3 })
      world.setDisk('full')
      expect(() => wal.appendSync('lost', { term: 9 })).toThrow(refusal('WAL_NO_SPACE'))
      expect([wal.status, ...watermarks(wal), wal.stats().pendingBytes]).toEqual(['paused', 1, 1, 1, 0])
      expect(() => wal.appendSync('lost too')).toThrow(refusal('WAL_NO_SPACE'))
      await walError(wal.append('lost as well'), 'WAL_NO_SPACE')
      await walError(wal.resume(), 'WAL_NO_SPACE')
      world.setDisk('ok')
      await wal.resume()
      expect([wal.status, wal.appendSync('b')]).toEqual(['open', 2])
      expect((await wal.get(2)).term).toBe(3)
      await wal.close()
      expect(await collectData((await world.open()).replay())).toEqual(['a', 'b'])
    })

    test('finds no space: what others appended before is held, and nothing else', async () => {
      const world = makeWorld()
      const wal = await world.open()
      wal.appendSync('a')
      world.setDisk('full')
      const held = wal.append('b')
      expect(() => wal.appendSync('lost')).toThrow(refusal('WAL_NO_SPACE'))
      expect([wal.status, wal.lastIndex, wal.committedIndex]).toEqual(['paused', 2, 1])
      world.setDisk('ok')
      await wal.resume()
      expect([await held, wal.appendSync('c')]).toEqual([2, 3])
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c'])
    })

    test('a disk that is broken fails the log, and whoever appended before hears of it', async () => {
      const world = makeWorld()
      const wal = await world.open()
      wal.appendSync('a')
      world.setDisk('broken')
      const other = walError(wal.append('b'), 'WAL_FAILED')
      expect(() => wal.appendSync('c')).toThrow(refusal('WAL_FAILED'))
      await other
      expect([wal.status, ...watermarks(wal)]).toEqual(['failed', 1, 1, 1])
      expect(() => wal.appendSync('d')).toThrow(refusal('WAL_FAILED'))
      expect(wal.getSync(1).data).toBe('a')
    })

    test('a paused log that is closed without space closes all the same', async () => {
      const world = makeWorld()
      const wal = await world.open()
      wal.appendSync('a')
      world.setDisk('full')
      expect(() => wal.appendSync('lost')).toThrow(refusal('WAL_NO_SPACE'))
      await wal.close()
      world.setDisk('ok')
      expect(await collectData((await world.open()).replay())).toEqual(['a'])
    })
  })
}
