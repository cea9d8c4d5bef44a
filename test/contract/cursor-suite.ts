import { getEventListeners } from 'node:events'
import { describe, expect, test } from 'vitest'
import { json, text } from '../../src/codec/encodings/encoding.js'
import type { Cursor } from '../../src/common/types/reading.js'
import type { OpenLog } from '../helpers/controlled-log.js'
import { replay, tail } from '../helpers/readers/backend-reads.js'
import { rejection, turns, until, walError } from '../helpers/waiting.js'

const done = { value: undefined, done: true }

export function cursorSuite(openLog: OpenLog): void {
  async function openFilled(count: number) {
    const opened = await openLog({ encoding: text() })
    if (count > 0)
      opened.log.writer.admission.acceptBatch(Array.from({ length: count }, (_, i) => ({ data: `${i + 1}` })))
    await opened.log.committed(count)
    return opened
  }

  async function collectIndexes(cursor: Cursor<unknown>): Promise<number[]> {
    const indexes: number[] = []
    for await (const entry of cursor) indexes.push(entry.index)
    return indexes
  }
  const upTo = (last: number, first = 1) => Array.from({ length: last - first + 1 }, (_, i) => first + i)

  describe('replay', () => {
    test('yields every entry once, in order, and ends', async () => {
      const { log, close } = await openFilled(1000)
      expect(await collectIndexes(replay(log))).toEqual(upTo(1000))
      expect(await collectIndexes(replay(log, 900))).toEqual(upTo(1000, 900))
      expect(await collectIndexes(replay(log, { from: 3, to: 5 }))).toEqual([3, 4, 5])
      expect(await collectIndexes(replay(log, { from: 999, to: 5000 }))).toEqual([999, 1000])
      expect(await collectIndexes(replay(log, { from: 'end' }))).toEqual([])
      await close()
    })

    test('ends immediately on an empty log', async () => {
      const { log, close } = await openFilled(0)
      expect(await collectIndexes(replay(log))).toEqual([])
      await close()
    })

    test('excludes entries committed after the call', async () => {
      const { log, close } = await openFilled(3)
      const cursor = replay(log)
      await log.committed(log.writer.admission.accept('later'))
      expect(await collectIndexes(cursor)).toEqual([1, 2, 3])
      await close()
    })

    test('skips entries that the filter rejects', async () => {
      const { log, close } = await openFilled(1000)
      expect(await collectIndexes(replay(log, { filter: ({ index }) => index % 300 === 0 }))).toEqual([300, 600, 900])
      expect(await collectIndexes(replay(log, { filter: () => false }))).toEqual([])
      await close()
    })

    test('reports an invalid start position on the first next(), then ends', async () => {
      const { log, close, truncateBefore } = await openFilled(10)
      await truncateBefore(5)
      for (const [from, code] of [
        [0, 'WAL_INDEX_OUT_OF_RANGE'],
        [12, 'WAL_INDEX_OUT_OF_RANGE'],
        [4, 'WAL_TRUNCATED'],
      ] as const) {
        const cursor = replay(log, from)
        await walError(cursor.next(), code)
        expect(await cursor.next()).toEqual(done)
      }
      await close()
      await walError(replay(log).next(), 'WAL_CLOSED')
    })

    test('validates options synchronously', async () => {
      const { log, close } = await openFilled(1)
      expect(() => replay(log, { form: 1 } as never)).toThrow(/replay\(\) has no option 'form'/)
      expect(() => tail(log, { from: 'middle' as never })).toThrow(/'from' of tail\(\) must be 'start'.*got 'middle'/)
      expect(() => tail(log, 1.5)).toThrow(/'from'.*1\.5/)
      expect(() => tail(log, { from: { timestamp: Number.NaN } })).toThrow(/'from'/)
      expect(() => tail(log, 'start' as never)).toThrow(TypeError)
      await close()
    })

    test('fails with the index of an entry that cannot be decoded', async () => {
      const decode = (stored: Buffer) => JSON.parse(stored.toString().replace('bad', '"'))
      const { log, close } = await openLog<unknown, unknown>({ encoding: { ...json(), decode } })
      for (const data of ['good', 'bad']) await log.committed(log.writer.admission.accept(data))
      expect(await walError(collectIndexes(replay(log)), 'WAL_INVALID_ENTRY')).toMatchObject({ index: 2 })
      expect(await collectIndexes(replay(log, { to: 1 }))).toEqual([1])
      await close()
    })
  })

  describe('tail', () => {
    test('stops exactly before an entry that throws, wherever that is in the commits that it lags behind', async () => {
      const { log, close } = await openFilled(0)
      const indexes = [1, 2, 3, 4, 5, 6, 7, 8, 9]
      const tails = indexes.flatMap(bad => {
        const filter = ({ index }: { index: number }) => index !== bad || expect.unreachable('bad entry')
        return [tail(log, { to: 9, filter }), tail(log, { to: 9, filter }).chunks()].map(reader => ({ bad, reader }))
      })
      for (let commit = 0; commit < 3; commit++)
        await log.committed(['a', 'b', 'c'].map(data => log.writer.admission.accept(data))[2]!)
      for (const { bad, reader } of tails) {
        const seen: number[] = []
        async function read() {
          for await (const value of reader) seen.push(...[value].flat().map(({ index }) => index))
        }
        await expect(read()).rejects.toThrow('bad entry')
        expect(seen).toEqual(indexes.slice(0, bad - 1))
      }
      await close()
    })

    test('yields new commits and ends when the log is closed', async () => {
      const { log, close } = await openFilled(3)
      const seen: number[] = []
      const reading = (async () => {
        for await (const { index } of tail(log)) seen.push(index)
      })()
      await until(() => seen.length === 3)
      await log.committed(log.writer.admission.accept('4'))
      await until(() => seen.length === 4)
      await Promise.all([close(), reading])
      expect(seen).toEqual([1, 2, 3, 4])
    })

    test('return() ends a pending next()', async () => {
      const { log, close } = await openFilled(0)
      const cursor = tail(log)
      const waiting = cursor.next()
      await turns()
      expect(await cursor.return?.()).toEqual(done)
      expect(await waiting).toEqual(done)
      expect(await cursor.next()).toEqual(done)
      await close()
    })

    test('closes on break and on disposal', async () => {
      const { log, close } = await openFilled(5)
      const cursor = tail(log)
      for await (const { index } of cursor) if (index === 2) break
      expect(cursor.nextIndex).toBe(3)
      expect(await cursor.next()).toEqual(done)
      let other: Cursor<string>
      {
        await using used = tail(log)
        other = used
        await used.next()
      }
      expect(await other.next()).toEqual(done)
      await close()
    })

    test('resolves concurrent next() calls in order', async () => {
      const { log, close } = await openFilled(0)
      const cursor = tail(log)
      const calls = Array.from({ length: 5 }, () => cursor.next())
      for (let n = 1; n <= 3; n++) await log.committed(log.writer.admission.accept(`${n}`))
      const first = await Promise.all(calls.slice(0, 3))
      const more = [...calls.slice(3), cursor.next()]
      log.writer.admission.acceptBatch([{ data: '4' }, { data: '5' }, { data: '6' }])
      const all = [...first, ...(await Promise.all(more))]
      expect(all.map(result => result.value?.data)).toEqual(['1', '2', '3', '4', '5', '6'])
      await close()
    })

    test('reports a log failure only to the first pending next()', async () => {
      const { log, setDisk, close } = await openFilled(1)
      const cursor = tail(log, 2)
      const calls = [cursor.next(), cursor.next()]
      await turns()
      setDisk('broken')
      log.writer.admission.accept('lost')
      await walError(calls[0] as Promise<unknown>, 'WAL_FAILED')
      expect(await calls[1]).toEqual(done)
      expect(await cursor.next()).toEqual(done)
      await close()
    })

    test('throws a TypeError if iterated twice', async () => {
      const { log, close } = await openFilled(5)
      const message = /only once/
      for (const cursor of [replay(log), tail(log, { to: 5 })]) {
        for await (const { index } of cursor) if (index === 2) break
        expect(() => cursor[Symbol.asyncIterator]()).toThrow(TypeError)
        await expect(collectIndexes(cursor)).rejects.toThrow(message)
      }
      const shared = replay(log)
      const both = await Promise.allSettled([collectIndexes(shared), collectIndexes(shared)])
      expect(both).toMatchObject([{ value: upTo(5) }, { reason: expect.any(TypeError) }])
      const chunks = replay(log).chunks()
      const loop = async () => {
        for await (const chunk of chunks) expect(chunk.length).toBeGreaterThan(0)
      }
      await loop()
      await expect(loop()).rejects.toThrow(message)
      await close()
    })

    test('fails immediately if truncateAfter() removes an entry that it yielded', async () => {
      const { log, truncateAfter, close } = await openFilled(5)
      const cursor = tail(log)
      for (let n = 0; n < 5; n++) await cursor.next()
      const waiting = cursor.next()
      await turns()
      await Promise.all([truncateAfter(3), walError(waiting, 'WAL_TRUNCATED')])
      await close()
    })

    test('calls onLost during the truncation, before the next read', async () => {
      const { log, truncateAfter, close } = await openFilled(5)
      const lost: unknown[] = []
      const cursor = log.cursor({ live: true, onLost: error => lost.push(error) })
      const lagging = log.cursor({ live: true, onLost: error => lost.push(error) })
      await cursor.next()
      await truncateAfter(3)
      expect(lost).toMatchObject([{ code: 'WAL_TRUNCATED', lost: 'after', firstIndex: 4, lastIndex: 5 }])
      expect(await rejection(cursor.next())).toBe(lost[0])
      expect((await lagging.next())?.lastIndex).toBe(3)
      lagging.close()
      await close()
    })
  })

  describe('nextIndex and caughtUp', () => {
    test('nextIndex follows the yielded entries, not the read-ahead', async () => {
      const { log, close } = await openFilled(600)
      const cursor = replay(log, 10)
      expect(cursor.nextIndex).toBe(10)
      for (let index = 10; index <= 600; index++) {
        const next = cursor.next()
        expect(cursor.nextIndex).toBeLessThanOrEqual(index + 1)
        expect((await next).value?.index).toBe(index)
        expect(cursor.nextIndex).toBe(index + 1)
      }
      expect(await cursor.next()).toEqual(done)
      expect(cursor.nextIndex).toBe(601)
      await close()
    })

    test('nextIndex advances past filtered entries', async () => {
      const { log, close } = await openFilled(10)
      const cursor = tail(log, { filter: ({ index }) => index === 3 })
      await cursor.next()
      const waiting = cursor.next()
      await until(() => cursor.nextIndex === 11)
      await cursor.return?.()
      await waiting
      await close()
    })

    test('caughtUp becomes true after the last entry is read', async () => {
      const { log, close } = await openFilled(2)
      const cursor = tail(log)
      expect(cursor.caughtUp).toBe(false)
      await cursor.next()
      await cursor.next()
      const waiting = cursor.next()
      await until(() => cursor.caughtUp)
      await cursor.return?.()
      await waiting
      await close()
    })
  })

  describe('chunks', () => {
    test('contain every entry and report their index range', async () => {
      const { log, close } = await openFilled(1000)
      const cursor = replay(log, { chunkMaxBytes: 1000 })
      const indexes: number[] = []
      for await (const chunk of cursor.chunks()) {
        expect(chunk.length).toBeGreaterThan(0)
        expect([chunk[0]?.index, chunk.at(-1)?.index]).toEqual([chunk.firstIndex, chunk.lastIndex])
        expect(cursor.nextIndex).toBe(chunk.lastIndex + 1)
        indexes.push(...chunk.map(entry => entry.index))
      }
      expect(indexes).toEqual(upTo(1000))
      await close()
    })

    test('leaving the loop closes the cursor', async () => {
      const { log, close } = await openFilled(5)
      const cursor = tail(log)
      const chunks = cursor.chunks()
      for await (const _chunk of chunks) break
      expect(await chunks.next()).toEqual(done)
      await close()
    })

    test('cannot be mixed with iteration by entry', async () => {
      const { log, close } = await openFilled(5)
      const byEntry = replay(log)
      await byEntry.next()
      expect(() => byEntry.chunks()).toThrow(TypeError)
      const byChunk = replay(log)
      const chunks = byChunk.chunks()
      expect(await rejection(byChunk.next())).toBeInstanceOf(TypeError)
      expect(() => byChunk.chunks()).toThrow(TypeError)
      expect((await chunks.next()).value).toHaveLength(5)
      expect(await rejection(byChunk.next())).toBeInstanceOf(TypeError)
      await close()
    })

    test('are skipped if the filter removes all their entries', async () => {
      const { log, close } = await openFilled(1000)
      const lengths: number[] = []
      for await (const chunk of replay(log, { chunkMaxBytes: 300, filter: ({ index }) => index === 500 }).chunks()) {
        lengths.push(chunk.length)
      }
      expect(lengths).toEqual([1])
      await close()
    })
  })

  describe('aborting a cursor', () => {
    test('rejects the first next() if the signal is already aborted', async () => {
      const { log, close } = await openFilled(5)
      const cursor = tail(log, { signal: AbortSignal.abort('reason'), from: -1 })
      expect(await rejection(cursor.next())).toBe('reason')
      expect(await cursor.next()).toEqual(done)
      await close()
    })

    test('rejects a pending next() and removes the listener', async () => {
      const { log, close } = await openFilled(1)
      const controller = new AbortController()
      const cursor = tail(log, { signal: controller.signal })
      await cursor.next()
      const waiting = [cursor.next(), cursor.next()]
      await turns()
      controller.abort(new Error('enough'))
      expect(await rejection(waiting[0] as Promise<unknown>)).toMatchObject({ message: 'enough' })
      expect(await waiting[1]).toEqual(done)
      expect(await cursor.next()).toEqual(done)
      expect(getEventListeners(controller.signal, 'abort')).toHaveLength(0)
      await close()
    })

    test('discards a chunk that is being read, as return() does', async () => {
      const { log, close } = await openFilled(5)
      const controller = new AbortController()
      const aborted = replay(log, { signal: controller.signal })
      const first = rejection(aborted.next())
      controller.abort('reason')
      expect(await first).toBe('reason')
      const left = replay(log)
      const waiting = left.next()
      await left.return?.()
      expect(await waiting).toEqual(done)
      await close()
    })

    test('discards the rest of the current chunk', async () => {
      const { log, close } = await openFilled(100)
      const controller = new AbortController()
      const cursor = replay(log, { signal: controller.signal })
      await cursor.next()
      controller.abort('reason')
      expect(cursor.nextIndex).toBe(2)
      expect(await rejection(cursor.next())).toBe('reason')
      expect(await cursor.next()).toEqual(done)
      await close()
    })

    test('leaves no listener after the cursor ends, is closed or fails', async () => {
      const { log, close } = await openFilled(5)
      const { signal } = new AbortController()
      await collectIndexes(replay(log, { signal }))
      for await (const _entry of tail(log, { signal })) break
      await walError(replay(log, { signal, from: 99 }).next(), 'WAL_INDEX_OUT_OF_RANGE')
      expect(getEventListeners(signal, 'abort')).toHaveLength(0)
      await close()
    })

    test('uses one listener for cursors that share a signal', async () => {
      const { log, close } = await openFilled(5)
      const controller = new AbortController()
      const cursors = Array.from({ length: 100 }, () => tail(log, { signal: controller.signal, from: 'end' }))
      const waiting = cursors.map(cursor => rejection(cursor.next()))
      expect(getEventListeners(controller.signal, 'abort')).toHaveLength(1)
      controller.abort('all')
      expect(new Set(await Promise.all(waiting))).toEqual(new Set(['all']))
      await close()
    })
  })

  test.each([
    ['within a chunk', {}],
    ['between two chunks', { chunkMaxBytes: 1 }],
  ])('close() fails an unfinished replay %s', async (_where, how) => {
    const { log, close } = await openFilled(1000)
    const cursor = replay(log, how)
    await cursor.next()
    await close()
    await walError(cursor.next(), 'WAL_CLOSED')
    expect(await cursor.next()).toEqual(done)
  })

  test('a replay that has yielded every entry ends normally after close()', async () => {
    const { log, close } = await openFilled(3)
    const cursor = replay(log)
    for (let n = 0; n < 3; n++) await cursor.next()
    await close()
    expect(await cursor.next()).toEqual(done)
  })

  test('a live tail yields the entries that close() commits, then ends', async () => {
    const { log, close } = await openFilled(3)
    const reading = collectIndexes(tail(log))
    await turns()
    for (let n = 4; n <= 100; n++) log.writer.admission.accept(`${n}`)
    await close()
    expect(await reading).toEqual(upTo(100))
  })
}
