import { describe, expect, test } from 'vitest'
import { bytes } from '../../src/codec/encodings/encoding.js'
import type { Entry } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import type { Cursor } from '../../src/common/types/reading.js'
import { collectGarbage } from '../helpers/garbage.js'
import { collectIndexes, type FixtureFactory, fill, range } from '../helpers/log-fixture.js'
import { turns, until, walError } from '../helpers/waiting.js'

/** Cursors that run concurrently with a writer. */
export function followSuite(createFixture: FixtureFactory): void {
  /** Drains a cursor, yielding to the event loop after every `pauseEvery` entries. */
  async function readAt(cursor: Cursor<unknown>, pauseEvery: number): Promise<number[]> {
    const seen: number[] = []
    for await (const { index } of cursor) {
      seen.push(index)
      if (pauseEvery > 0 && seen.length % pauseEvery === 0) await turns(1 + (seen.length % 3))
    }
    return seen
  }

  async function appendInWaves(wal: Wal<string>, upTo: number): Promise<void> {
    while (wal.lastIndex < upTo) {
      const size = Math.min(1 + (wal.lastIndex % 23), upTo - wal.lastIndex)
      await wal.appendBatch(Array.from({ length: size }, (_, i) => `entry ${wal.lastIndex + 1 + i}`))
      if (wal.lastIndex % 5 === 0 && createFixture.hasFiles !== false) await wal.rotate()
    }
  }

  test.each([[1], [10], [100]])('%i cursors of different speeds see every entry once, in order', async count => {
    const wal = await createFixture().open({ sync: 'never', rotation: { maxEntries: 50 } })
    const last = 1000
    await appendInWaves(wal, 200)
    const cursors = range(1, count).map(n => readAt(wal.tail({ to: last }), n % 7))
    await appendInWaves(wal, 700)
    cursors.push(readAt(wal.tail({ to: last, chunkMaxBytes: 64 }), 3))
    await appendInWaves(wal, last)
    for (const seen of await Promise.all(cursors)) expect(seen).toEqual(range(1, last))
    if (createFixture.hasFiles !== false) expect(wal.segments().length).toBeGreaterThan(10)
    expect(wal.stats().cursors).toBe(0)
  })

  test('a tail opened at any point sees all later entries', async () => {
    const wal = await createFixture().open({ sync: 'never', rotation: { maxEntries: 9 } })
    const readers: Promise<number[]>[] = []
    const firsts: number[] = []
    for (let n = 1; n <= 60; n++) {
      firsts.push(wal.committedIndex + 1)
      readers.push(readAt(wal.tail({ from: 'end', to: 200 }), n % 4))
      await fill(wal, 3)
    }
    await fill(wal, 20)
    const seen = await Promise.all(readers)
    for (const [i, indexes] of seen.entries()) expect(indexes).toEqual(range(firsts[i] ?? 0, 200))
  })

  test('a tail that lags beyond the tail cache reads from storage and catches up', async () => {
    const wal = await createFixture().openAs(bytes(), { sync: 'never' })
    const cursor = wal.tail()
    await wal.append('first')
    expect((await cursor.next()).value?.index).toBe(1)
    const waiting = cursor.next()
    await until(() => cursor.caughtUp)
    await wal.append('second')
    expect((await waiting).value?.index).toBe(2)
    const chunk = Buffer.alloc(100_000)
    for (let n = 0; n < 60; n++) void wal.append(chunk)
    await wal.sync()
    expect([(await cursor.next()).value?.index, cursor.caughtUp]).toEqual([3, false])
    for (let index = 4; index <= 62; index++) expect((await cursor.next()).value?.index).toBe(index)
    const last = cursor.next()
    await until(() => cursor.caughtUp)
    await cursor.return?.()
    await last
  })

  test('a tail yields each entry as soon as it is committed', async () => {
    const wal = await createFixture().open()
    const cursor = wal.tail()
    for (let n = 1; n <= 20; n++) {
      const next = cursor.next()
      await wal.append(`${n}`)
      expect((await next).value?.data).toBe(`${n}`)
    }
    await cursor.return?.()
  })

  test('readers never see uncommitted entries', async () => {
    const wal = await createFixture().open()
    let beyond = 0
    const check = ({ index }: Entry<string>) => {
      if (index > wal.committedIndex) beyond++
      return true
    }
    const reading = collectIndexes(wal.tail({ to: 300, filter: check }))
    for (let n = 0; n < 300; n++) {
      wal.submit(`${n}`)
      if (n % 10 === 0) await turns(1)
    }
    expect([(await reading).length, beyond]).toEqual([300, 0])
  })

  describe('a cursor during truncation', () => {
    test("fails once with lost 'before' if its unread entries are removed", async () => {
      const wal = await createFixture().open({ rotation: { maxEntries: 10 } })
      await fill(wal, 50)
      const cursor = wal.tail({ chunkMaxBytes: 1 })
      for (let n = 0; n < 5; n++) await cursor.next()
      await wal.truncateBefore(30)
      const error = await walError(
        (async () => {
          for (;;) await cursor.next()
        })(),
        'WAL_TRUNCATED',
      )
      expect(error).toMatchObject({ lost: 'before', lastIndex: 29 })
      expect(error.firstIndex).toBeGreaterThanOrEqual(6)
      expect(await cursor.next()).toEqual({ value: undefined, done: true })
    })

    test("fails with lost 'after' if entries that it yielded are removed, whether waiting or idle", async () => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      const [waiting, idle] = [wal.tail(), wal.tail()]
      for (let n = 0; n < 10; n++) await Promise.all([waiting.next(), idle.next()])
      const wait = waiting.next()
      await turns()
      await Promise.all([
        wal.truncateAfter(7),
        walError(wait, 'WAL_TRUNCATED').then(error =>
          expect(error).toMatchObject({ lost: 'after', firstIndex: 8, lastIndex: 10 }),
        ),
      ])
      await fill(wal, 5)
      await walError(idle.next(), 'WAL_TRUNCATED')
    })

    test('continues with the new entries if only unread ones are replaced', async () => {
      const wal = await createFixture().open()
      await fill(wal, 10)
      const cursor = wal.tail({ chunkMaxBytes: 1 })
      for (let n = 0; n < 5; n++) await cursor.next()
      await wal.truncateAfter(5)
      await wal.append('new 6')
      expect((await cursor.next()).value).toMatchObject({ index: 6, data: 'new 6' })
      await cursor.return?.()
    })
  })
}

/** Measures process memory, so the fixture must not store the log in this process. */
export function idleCursorSuite(createFixture: FixtureFactory): void {
  test('idle cursors do not retain appended data', async () => {
    const wal = await createFixture().openAs(bytes(), { sync: 'never', segmentMaxBytes: 4 << 20 })
    const idle = range(1, 100).map(() => wal.tail())
    const half = wal.tail()
    await wal.append('first')
    await half.next()
    const chunk = Buffer.alloc(100_000)
    const before = process.memoryUsage().arrayBuffers
    for (let n = 0; n < 300; n++) await wal.append(chunk)
    expect(wal.stats()).toMatchObject({ cursors: 101, pendingBytes: 0 })
    // Buffers can take more than one GC cycle to be freed.
    await until(() => {
      collectGarbage()
      return process.memoryUsage().arrayBuffers - before < 25_000_000
    }, 'the buffers are freed')
    expect((await half.next()).value?.index).toBe(2)
    for (const cursor of [...idle, half]) await cursor.return?.()
    expect(wal.stats().cursors).toBe(0)
  })
}
