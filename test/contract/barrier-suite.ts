import { once } from 'node:events'
import { finished } from 'node:stream/promises'
import { lastValueFrom, Subject } from 'rxjs'
import { describe, expect, test } from 'vitest'
import type { Entry } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import { appendTo } from '../../src/rxjs.js'
import {
  collectData,
  collectIndexes,
  fill,
  range,
  type SimulatedFixtureFactory,
  watermarks,
} from '../helpers/log-fixture.js'
import { turns, walError } from '../helpers/waiting.js'

/** Both leave a log whose next index is 3. */
const CUTS = {
  truncateAfter: (wal: Wal<string>) => wal.truncateAfter(2),
  reset: (wal: Wal<string>) => wal.reset(3),
}

/** The five rules of semantics.md, "Truncation". */
export function barrierSuite(createFixture: SimulatedFixtureFactory): void {
  async function openWith(count: number) {
    const fixture = createFixture()
    const wal = await fixture.open()
    await fill(wal, count)
    return { fixture, wal }
  }

  describe.each(Object.entries(CUTS))('%s() as a barrier', (_name, cut) => {
    test('commits earlier appends first, and changes nothing until then', async () => {
      const { fixture, wal } = await openWith(4)
      fixture.setDisk('held')
      const earlier = [wal.append('5'), wal.appendBatch(['6', '7']), wal.waitForCommit(7), wal.waitForDurable(6)]
      const done = cut(wal)
      await turns()
      expect([wal.firstIndex, ...watermarks(wal), (await wal.get(4)).data]).toEqual([1, 7, 4, 4, 'entry 4'])
      fixture.setDisk('ok')
      expect(await Promise.all(earlier)).toMatchObject([5, { lastIndex: 7 }, undefined, undefined])
      await done
      expect([...watermarks(wal), await wal.append('new')]).toEqual([2, 2, 2, 3])
    })

    test('rejects writes and makes drained() wait until it resolves', async () => {
      const { wal } = await openWith(4)
      const transaction = wal.transaction()
      transaction.append('retried')
      const done = cut(wal)
      const drained = [wal.drained(), once(wal, 'drain')].map(wait => wait.then(() => wal.lastIndex))
      expect(wal.writableNeedDrain).toBe(true)
      expect(() => wal.submit('x')).toThrow(expect.objectContaining({ code: 'WAL_BACKPRESSURE' }))
      const writes = [
        wal.append('x'),
        wal.appendBatch([], { producer: { id: 'p', sequence: 1 } }),
        wal.deleteKey('a', 'x'),
        wal.deleteProducer('p'),
        transaction.commit(),
        wal.truncateAfter(1),
        wal.reset(1),
      ]
      await Promise.all([...writes.map(write => walError(write, 'WAL_BACKPRESSURE')), done])
      expect(await Promise.all(drained)).toEqual([2, 2])
      expect(await transaction.commit()).toMatchObject({ firstIndex: 3 })
    })

    test('is atomic for readers at every file operation', async () => {
      const { fixture, wal } = await openWith(5)
      const consumer = wal.consumer('view')
      await consumer.checkpoint(5)
      const states = new Set<string>()
      fixture.fs.onOperation = () => void states.add(`${watermarks(wal)} ${wal.segments().at(-1)!.lastIndex}`)
      await cut(wal)
      fixture.fs.onOperation = undefined
      expect([...states]).toEqual(['5,5,5 5', '2,2,2 2'])
      const error = await walError(consumer.chunks().next(), 'WAL_TRUNCATED')
      expect(error).toMatchObject({ lost: 'after', firstIndex: 3, lastIndex: 5 })
      await fill(wal, 5)
      await walError(consumer.waitForProcessed(4), 'WAL_TRUNCATED')
    })

    test('fails every open write stream, whether it is idle or waiting', async () => {
      const { wal } = await openWith(4)
      const [idle, waiting, transform] = [wal.writable(), wal.writable(), wal.transform()]
      const outcomes = [idle, waiting, transform].map(stream => finished(stream))
      const failures = [...outcomes, lastValueFrom(new Subject<string>().pipe(appendTo(wal)))]
      const done = cut(wal)
      waiting.write('never stored')
      for (const error of await Promise.all(failures.map(failure => walError(failure, 'WAL_TRUNCATED'))))
        expect(error).toMatchObject({ lost: 'after', lastIndex: 4 })
      await done
      await turns()
      expect(wal.lastIndex).toBe(2)
    })

    test('rejects a later truncateBefore() beyond the new end, which then affects no version', async () => {
      const { wal } = await openWith(8)
      const [done, beyond] = [cut(wal), walError(wal.truncateBefore(7), 'WAL_INDEX_OUT_OF_RANGE')]
      await done
      await Promise.all([wal.append('a', { key: 'a' }), wal.append('b', { key: 'a' }), beyond])
      expect([await wal.version('a'), await collectData(wal.replay({ from: 3 }))]).toEqual([2, ['a', 'b']])
    })

    test('never gives a consumer a valid position for a removed entry', async () => {
      for (let delay = 0; delay < 150; delay += 1) {
        const { fixture, wal } = await openWith(0)
        const consumer = wal.consumer('view')
        await fill(wal, 5)
        const done = cut(wal)
        for (let i = 0; i < delay; i++) await undefined
        const read = await consumer
          .chunks()
          .next()
          .catch(() => undefined)
        await done
        if (read?.value?.at(-1)?.index !== 5) break
        await Promise.all([fill(wal, 5), consumer.checkpoint(5), fixture.clock.advance(0)])
        await walError(consumer.waitForProcessed(5), 'WAL_TRUNCATED')
      }
    })
  })

  describe('a barrier', () => {
    test.each([
      ['truncateAfter(lastIndex)', 3, (wal: Wal<string>) => wal.truncateAfter(3), 4],
      ['reset() of an empty log', 0, (wal: Wal<string>) => wal.reset(10), 10],
    ])('that removes nothing delays streams and fails nobody: %s', async (_, count, cut, nextIndex) => {
      const { wal } = await openWith(count)
      const [stream, tail] = [wal.writable(), wal.tail({ from: count === 0 ? 'start' : 'end' })]
      const done = cut(wal)
      stream.end('waited')
      expect(wal.lastIndex).toBe(count)
      await Promise.all([done, finished(stream)])
      expect((await tail.next()).value).toMatchObject({ index: nextIndex, data: 'waited' })
    })

    test('rejects if an earlier append lacks space, which stays queued', async () => {
      const { fixture, wal } = await openWith(8)
      fixture.setDisk('full')
      const appended = wal.append('9')
      await walError(wal.truncateAfter(3), 'WAL_NO_SPACE')
      expect(wal.status).toBe('paused')
      await wal.consumer('view').checkpoint(6)
      await wal.truncateBefore(7, { keepHeld: false })
      fixture.setDisk('ok')
      await wal.resume()
      expect([await appended, await wal.append('10')]).toEqual([9, 10])
    })

    test('rejects without pausing the log if its own segment lacks space', async () => {
      const { fixture, wal } = await openWith(8)
      fixture.fs.onOperation = ({ path }) => {
        if (path.endsWith('next.tmp')) throw Object.assign(new Error('ENOSPC'), { code: 'ENOSPC', errno: -28 })
      }
      await walError(wal.truncateAfter(3), 'WAL_NO_SPACE')
      fixture.fs.onOperation = undefined
      await wal.drained()
      expect([wal.status, await wal.append('9')]).toEqual(['open', 9])
    })

    test('is followed by a truncateBefore() that was called during it', async () => {
      const { wal } = await openWith(8)
      await Promise.all([wal.truncateAfter(5), wal.truncateBefore(3)])
      expect(await collectIndexes(wal.replay())).toEqual([3, 4, 5])
    })

    test('leaves no term to inherit from an entry that a head truncation removes', async () => {
      const { wal } = await openWith(0)
      await wal.appendBatch(['1', '2', '3'], { term: 7 })
      await Promise.all([wal.truncateBefore(3), wal.truncateAfter(2)])
      expect((await wal.get(await wal.append('replacement'))).term).toBe(0)
    })
  })

  describe.each(['tail', 'readable'] as const)('a %s that has returned no removed entry', method => {
    const selections = {
      filter: { filter: ({ key }: Entry<string>) => key === 'a' },
      keyPrefix: { keyPrefix: 'a' },
      key: { key: 'a' },
    }
    const append = (wal: Wal<string>, keys: string) => wal.appendEntries([...keys].map(key => ({ key, data: keys })))

    test.each(Object.entries(selections))(
      'continues at the first removed index if its %s scanned past it',
      async (_, options) => {
        const { wal } = await openWith(0)
        await append(wal, 'abbbbb')
        const reader = wal[method](options)[Symbol.asyncIterator]()
        expect((await reader.next()).value?.index).toBe(1)
        const next = reader.next()
        await turns()
        await wal.truncateAfter(2)
        await append(wal, 'ab')
        expect((await next).value).toMatchObject({ index: 3, data: 'ab' })
      },
    )

    test.each(Object.entries(selections))('drops what its %s had selected', async (_, options) => {
      const { wal } = await openWith(0)
      await append(wal, 'ababab')
      const reader = wal[method]({ ...options, ...(method === 'readable' && { highWaterMark: 8 }) })[
        Symbol.asyncIterator
      ]()
      expect((await reader.next()).value?.index).toBe(1)
      await wal.truncateAfter(4)
      await append(wal, 'ba')
      expect([await reader.next(), await reader.next()]).toMatchObject([
        { value: { index: 3 } },
        { value: { index: 6, data: 'ba' } },
      ])
    })

    test("continues at the first removed index if it started at 'end'", async () => {
      const { wal } = await openWith(5)
      const reader = wal[method]({ from: 'end' })[Symbol.asyncIterator]()
      await wal.truncateAfter(2)
      await wal.append('new')
      expect((await reader.next()).value).toMatchObject({ index: 3, data: 'new' })
    })

    test('fails if it was opened to continue after one', async () => {
      const { wal } = await openWith(5)
      const failed = walError(wal[method]({ from: 6 })[Symbol.asyncIterator]().next(), 'WAL_TRUNCATED')
      await wal.truncateAfter(2)
      expect(await failed).toMatchObject({ lost: 'after', firstIndex: 3, lastIndex: 5 })
    })
  })

  test('a replay does not fill its limit with entries that reuse an index', async () => {
    const { wal } = await openWith(6)
    const replay = wal.replay({ limit: 5 })
    await replay.next()
    await wal.truncateAfter(3)
    await fill(wal, 5)
    expect(await collectIndexes(replay)).toEqual(range(2, 3))
  })
}
