import { describe, expect, test } from 'vitest'
import { bytes } from '../../src/codec/encodings/encoding.js'
import type { WalErrorCode } from '../../src/core/errors.js'
import type { Wal } from '../../src/core/types.js'
import { turns, walError } from '../helpers/waiting.js'
import { collectData, type FixtureFactory, range, type SimulatedFixtureFactory, watermarks } from './fixture.js'

function errorWithCode(code: WalErrorCode) {
  return expect.objectContaining({ code })
}

/** Retries appendSync() after WAL_BACKPRESSURE. */
async function appendSyncWithRetry<In>(wal: Wal<unknown, In>, data: In): Promise<number> {
  for (;;) {
    try {
      return wal.appendSync(data)
    } catch (error) {
      if ((error as { code?: string }).code !== 'WAL_BACKPRESSURE') throw error
      await wal.drained()
    }
  }
}

export function appendSyncSuite(createFixture: FixtureFactory): void {
  describe('appendSync', () => {
    test('returns once the entry is durable and readable', async () => {
      const wal = await createFixture().open()
      expect([wal.appendSync('a'), wal.appendSync('b')]).toEqual([1, 2])
      expect(watermarks(wal)).toEqual([2, 2, 2])
      expect([wal.getSync(2).data, await collectData(wal.replay())]).toEqual(['b', ['a', 'b']])
    })

    test('also commits earlier pending appends, in order', async () => {
      const wal = await createFixture().open()
      const before = wal.append('a')
      wal.submit('b')
      const batch = wal.appendBatch(['c', 'd'])
      expect(wal.appendSync('e')).toBe(5)
      expect(watermarks(wal)).toEqual([5, 5, 5])
      expect(await Promise.all([before, batch])).toEqual([1, { firstIndex: 3, lastIndex: 4, count: 2 }])
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c', 'd', 'e'])
    })

    test('interleaves with async appends and wakes tails and waiters', async () => {
      const wal = await createFixture().open()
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

    test('accepts any payload size and the options of submit()', async () => {
      const fixture = createFixture()
      const wal = await fixture.openAs(bytes())
      const sizes = [0, 1, 4095, 4096, 4097, 100_000, 3_000_000, 5]
      for (const size of sizes) await appendSyncWithRetry(wal, Buffer.alloc(size, size))
      expect((await collectData(wal.replay())).map(data => data.length)).toEqual(sizes)
      const index = wal.appendSync('x', { term: 7, timestamp: 5, headers: { a: 'b' }, expectedLastIndex: sizes.length })
      expect(await wal.get(index)).toMatchObject({ term: 7, timestamp: 5, headers: { a: 'b' } })
    })

    test('works across rotations and after reopening', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ rotation: { maxEntries: 3 } })
      for (const i of range(1, 30)) {
        expect(await appendSyncWithRetry(wal, `entry ${i}`)).toBe(i)
        if (i % 2 === 0) await turns(3)
      }
      await wal.rotate()
      expect(wal.segments().length).toBeGreaterThan(3)
      await wal.close()
      const reopened = await fixture.open({ rotation: { maxEntries: 3 } })
      expect(await collectData(reopened.replay())).toEqual(range(1, 30).map(i => `entry ${i}`))
      expect(await appendSyncWithRetry(reopened, 'more')).toBe(31)
    })

    test('throws the same errors as submit() and appends nothing', async () => {
      const wal = await createFixture().open({ maxEntryBytes: 10 })
      wal.appendSync('a')
      expect(() => wal.appendSync('x'.repeat(11))).toThrow(errorWithCode('WAL_ENTRY_TOO_LARGE'))
      expect(() => wal.appendSync('b', { expectedLastIndex: 5 })).toThrow(errorWithCode('WAL_WRONG_EXPECTED_INDEX'))
      expect(() => wal.appendSync('b', { term: -1 })).toThrow(errorWithCode('WAL_INVALID_ENTRY'))
      expect(() => wal.appendSync(5 as never)).toThrow(TypeError)
      expect(() => wal.appendSync('b', { sgnal: 1 } as never)).toThrow(/'sgnal'/)
      expect([wal.appendSync('b'), await collectData(wal.replay())]).toEqual([2, ['a', 'b']])
      await wal.close()
      expect(() => wal.appendSync('c')).toThrow(errorWithCode('WAL_CLOSED'))
    })
  })
}

export function appendSyncFaultSuite(createFixture: SimulatedFixtureFactory): void {
  describe('appendSync with a slow or failing disk', () => {
    test('throws WAL_BACKPRESSURE during a commit, and succeeds after drained()', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.append('a')
      fixture.setDisk('held')
      const pending = wal.append('b')
      await turns(3)
      expect(() => wal.appendSync('c')).toThrow(errorWithCode('WAL_BACKPRESSURE'))
      expect(wal.lastIndex).toBe(2)
      const drained = wal.drained()
      fixture.setDisk('ok')
      await drained
      expect([wal.appendSync('c'), await pending]).toEqual([3, 2])
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c'])
    })

    test('reads the clock for each entry, even within one event loop iteration', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      for (let i = 0; i < 3; i++) {
        wal.appendSync('a')
        fixture.clock.block(300)
      }
      expect((await wal.getRange(1, 3)).map(({ timestamp }) => timestamp)).toEqual([0, 300, 600])
    })

    test('rolls back its entry on ENOSPC and pauses the log until resume()', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      wal.appendSync('a', { term: 3 })
      fixture.setDisk('full')
      expect(() => wal.appendSync('lost', { term: 9 })).toThrow(errorWithCode('WAL_NO_SPACE'))
      expect([wal.status, ...watermarks(wal), wal.stats().pendingBytes]).toEqual(['paused', 1, 1, 1, 0])
      expect(() => wal.appendSync('lost too')).toThrow(errorWithCode('WAL_NO_SPACE'))
      await walError(wal.append('lost as well'), 'WAL_NO_SPACE')
      await walError(wal.resume(), 'WAL_NO_SPACE')
      fixture.setDisk('ok')
      await wal.resume()
      expect([wal.status, wal.appendSync('b')]).toEqual(['open', 2])
      expect((await wal.get(2)).term).toBe(3)
      await wal.close()
      expect(await collectData((await fixture.open()).replay())).toEqual(['a', 'b'])
    })

    test('keeps earlier pending appends on ENOSPC', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      wal.appendSync('a')
      fixture.setDisk('full')
      const pending = wal.append('b')
      expect(() => wal.appendSync('lost')).toThrow(errorWithCode('WAL_NO_SPACE'))
      expect([wal.status, wal.lastIndex, wal.committedIndex]).toEqual(['paused', 2, 1])
      fixture.setDisk('ok')
      await wal.resume()
      expect([await pending, wal.appendSync('c')]).toEqual([2, 3])
      expect(await collectData(wal.replay())).toEqual(['a', 'b', 'c'])
    })

    test('fails the log and earlier pending appends on EIO', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      wal.appendSync('a')
      fixture.setDisk('broken')
      const other = walError(wal.append('b'), 'WAL_FAILED')
      expect(() => wal.appendSync('c')).toThrow(errorWithCode('WAL_FAILED'))
      await other
      expect([wal.status, ...watermarks(wal)]).toEqual(['failed', 1, 1, 1])
      expect(() => wal.appendSync('d')).toThrow(errorWithCode('WAL_FAILED'))
      expect(wal.getSync(1).data).toBe('a')
    })

    test('allows close() while the disk is still full', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      wal.appendSync('a')
      fixture.setDisk('full')
      expect(() => wal.appendSync('lost')).toThrow(errorWithCode('WAL_NO_SPACE'))
      await wal.close()
      fixture.setDisk('ok')
      expect(await collectData((await fixture.open()).replay())).toEqual(['a'])
    })
  })
}
