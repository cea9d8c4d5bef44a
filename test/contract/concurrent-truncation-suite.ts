import { once } from 'node:events'
import { describe, expect, test } from 'vitest'
import { copyWal } from '../../src/admin/index.js'
import type { Entry, Wal } from '../../src/core/types.js'
import { text } from '../../src/index.js'
import { openMemoryWal } from '../../src/testing/index.js'
import { turns, walError } from '../helpers/waiting.js'
import { collectData, type FixtureFactory, range, watermarks } from './fixture.js'

/** The expected contents, if every call takes effect at the moment it is made. */
interface Model {
  firstIndex: number
  entries: string[]
}

type Call = readonly [method: 'truncateBefore' | 'truncateAfter' | 'reset' | 'append' | 'rotate', index: number]

const CALLS: readonly Call[] = [
  ['truncateBefore', 4],
  ['truncateBefore', 9],
  ['truncateAfter', 3],
  ['truncateAfter', 7],
  ['reset', 1],
  ['reset', 20],
  ['append', 0],
  ['rotate', 0],
]

const lastIndex = (model: Model) => model.firstIndex + model.entries.length - 1

/** Makes the call on the log and on the model, and checks its outcome. */
async function apply(wal: Wal<string>, model: Model, [method, index]: Call, data: string): Promise<void> {
  if (method === 'rotate') return void (await wal.rotate())
  const outcome = (method === 'append' ? wal.append(data) : wal[method](index)).catch(error => error.code)
  let allowed: unknown[] = [undefined]
  if (method === 'append') {
    model.entries.push(data)
    allowed = [lastIndex(model), 'WAL_TRUNCATED']
  } else if (method === 'reset') {
    Object.assign(model, { firstIndex: index, entries: [] })
  } else if (method === 'truncateBefore' && index <= lastIndex(model) + 1) {
    model.firstIndex += model.entries.splice(0, index - model.firstIndex).length
  } else if (method === 'truncateAfter' && index <= lastIndex(model) && index >= model.firstIndex - 1) {
    model.entries.length = index - model.firstIndex + 1
  } else {
    allowed = ['WAL_INDEX_OUT_OF_RANGE']
  }
  expect(wal.lastIndex).toBe(lastIndex(model))
  expect(allowed).toContain(await outcome)
}

async function expectContents(wal: Wal<string>, model: Model): Promise<void> {
  expect([wal.firstIndex, wal.lastIndex, wal.committedIndex]).toEqual([
    model.firstIndex,
    lastIndex(model),
    lastIndex(model),
  ])
  expect(await collectData(wal.replay())).toEqual(model.entries)
}

/** Tries every sequence of three calls. It opens hundreds of logs, so each backend runs it in one configuration. */
export function truncationOrderSuite(createFixture: FixtureFactory): void {
  const hasFiles = createFixture.hasFiles !== false
  const calls = CALLS.filter(([method]) => hasFiles || method !== 'rotate')
  const options = { rotation: { maxEntries: 3 } }

  async function run(sequence: Call[]): Promise<void> {
    const fixture = createFixture()
    const wal = await fixture.open(options)
    const model = { firstIndex: 1, entries: range(1, 10).map(String) }
    await wal.appendBatch(model.entries)
    await Promise.all(sequence.map((call, i) => apply(wal, model, call, `call ${i}`)))
    await wal.sync()
    await expectContents(wal, model)
    model.entries.push('acknowledged')
    expect(await wal.append('acknowledged')).toBe(lastIndex(model))
    expect((await wal.get(lastIndex(model))).data).toBe('acknowledged')
    if (hasFiles) expect((await wal.verify()).findings).toEqual([])
    await wal.close()
    await using reopened = await fixture.open(options)
    await expectContents(reopened, model)
  }

  test.each(calls)('%s(%i) and any two concurrent calls take effect in call order', async (...first) => {
    for (const sequence of calls.flatMap(second => calls.map(third => [first, second, third]))) {
      await run(sequence).catch(cause => {
        throw new Error(`Sequence failed: ${sequence.join(' ')}`, { cause })
      })
    }
  })
}

/** Truncations that overlap with each other, with appends and with readers. */
export function concurrentTruncationSuite(createFixture: FixtureFactory): void {
  /** Opens a log that contains one batch: '1' to `count`. */
  async function openWithBatch(count: number, fixture = createFixture()): Promise<Wal<string>> {
    const wal = await fixture.open()
    await wal.appendBatch(range(1, count).map(String))
    return wal
  }

  async function readUpTo(reader: AsyncIterator<Entry<string>>, last: number): Promise<void> {
    for (const index of range(1, last)) expect((await reader.next()).value?.index).toBe(index)
  }

  describe('concurrent truncations', () => {
    test('are validated against the result of pending truncations', async () => {
      const wal = await openWithBatch(100)
      const truncated = wal.truncateBefore(80)
      expect(await walError(wal.truncateAfter(50), 'WAL_INDEX_OUT_OF_RANGE')).toMatchObject({
        firstIndex: 80,
        lastIndex: 100,
      })
      const reset = wal.reset(500)
      expect([wal.firstIndex, wal.lastIndex]).toEqual([500, 499])
      await expect(wal.truncateAfter(60)).rejects.toMatchObject({ firstIndex: 500, lastIndex: 499 })
      await Promise.all([truncated, reset])
      expect(await wal.append('next')).toBe(500)
    })

    test('keep durableIndex <= committedIndex <= lastIndex', async () => {
      const wal = await openWithBatch(6)
      const check = () => expect(watermarks(wal)).toEqual(watermarks(wal).sort((a, b) => b - a))
      await Promise.all([wal.truncateAfter(5), wal.truncateAfter(3), wal.append('new 4')].map(call => call.then(check)))
      expect(wal.committedIndex).toBe(4)
    })

    test('let committedIndex advance once the lower truncation completes', async () => {
      const wal = await openWithBatch(4)
      const first = wal.truncateAfter(2)
      const appends = ['new 3', 'new 4', 'new 5'].map(data => wal.append(data))
      const second = wal.truncateAfter(4)
      await walError(appends[2]!, 'WAL_TRUNCATED')
      await Promise.all([first, appends[1]])
      expect(wal.committedIndex).toBe(4)
      await second
    })

    test.each(['tail', 'readable'] as const)('never expose a removed entry to a %s', async method => {
      for (let delay = 0; delay < 12; delay++) {
        const wal = await createFixture().open()
        const seen: number[] = []
        const reading = (async () => {
          for await (const { index } of wal[method]()) seen.push(index)
        })().catch(error => expect(error).toMatchObject({ code: 'WAL_TRUNCATED' }))
        await wal.append('old')
        for (let i = 0; i < delay; i++) await undefined
        await Promise.all([
          wal.truncateAfter(0),
          walError(wal.append('between'), 'WAL_TRUNCATED'),
          wal.truncateAfter(0),
          wal.append('new'),
        ])
        await turns()
        expect(seen, `after ${delay} microtasks`).toEqual([1])
        await wal.close()
        await reading
      }
    })
  })

  describe('an index that is reused after truncateAfter()', () => {
    test('resolves waitForCommit() when the new entry commits', async () => {
      const wal = await createFixture().open()
      const calls = [walError(wal.append('old'), 'WAL_TRUNCATED'), wal.truncateAfter(0)]
      const waiting = wal.waitForCommit(1).then(() => wal.committedIndex)
      await Promise.all(calls)
      expect(wal.committedIndex).toBe(0)
      await turns()
      await wal.append('new')
      expect(await waiting).toBe(1)
    })

    test('is not acknowledged by the commit of the old entry', async () => {
      const wal = await openWithBatch(1)
      wal.submit('old 2')
      let truncated = false
      void wal.truncateAfter(1).then(() => (truncated = true))
      const transaction = wal.transaction()
      transaction.append('new 2')
      await transaction.commit()
      expect([truncated, (await wal.get(2)).data]).toEqual([true, 'new 2'])
    })
  })

  describe('truncateAfter() inside a batch', () => {
    test('hides the rest of the batch, also after reopening', async () => {
      const fixture = createFixture()
      const wal = await openWithBatch(4, fixture)
      await wal.truncateAfter(2)
      await wal.append('new 3')
      expect(await collectData(wal.replay())).toEqual(['1', '2', 'new 3'])
      await wal.close()
      const reopened = await fixture.open()
      expect(await collectData(reopened.replay())).toEqual(['1', '2', 'new 3'])
      expect([(await reopened.get(2)).data, (await reopened.get(3)).data]).toEqual(['2', 'new 3'])
    })

    test('does not make copyWal() merge the remainder with the next batch', async () => {
      const wal = await createFixture().open()
      const transaction = wal.transaction()
      for (const data of 'abc') transaction.append(data)
      await transaction.commit()
      for (const index of [2, 4]) {
        await wal.truncateAfter(index)
        await wal.appendBatch([...'xyz'])
      }
      const entryBytes = (await wal.get(1)).key === undefined ? 1 : 14
      await using copy = await openMemoryWal({ encoding: text(), maxBatchBytes: 4 * entryBytes })
      await copyWal(wal, copy)
      expect((await copy.getRange(2, 3)).map(entry => entry.transactionId)).toEqual([transaction.id, undefined])
    })

    test('hides it from a read that is in flight', async () => {
      const wal = await openWithBatch(4)
      const cursor = wal.replay({ chunkMaxBytes: 1 })
      const first = cursor.next()
      await wal.truncateAfter(2)
      await wal.appendBatch(['new 3', 'new 4'])
      expect([(await first).value?.data, ...(await collectData(cursor))]).toEqual(['1', '2', 'new 3', 'new 4'])
    })

    test.each([
      { chunkMaxBytes: 1 << 20, startsEarly: false },
      { chunkMaxBytes: 1, startsEarly: false },
      { chunkMaxBytes: 1, startsEarly: true },
    ])('discards it from the read-ahead of a tail (%j)', async ({ chunkMaxBytes, startsEarly }) => {
      const wal = await createFixture().open()
      const appended = wal.appendBatch(['1', '2', '3', '4'])
      if (!startsEarly) await appended
      const tail = wal.tail({ chunkMaxBytes })
      const next = async () => (await tail.next()).value?.data
      expect(await next()).toBe('1')
      await appended
      const truncated = wal.truncateAfter(2)
      expect(await next()).toBe('2')
      await truncated
      await wal.appendBatch(['new 3', 'new 4'])
      expect([await next(), await next()]).toEqual(['new 3', 'new 4'])
    })
  })

  describe('a slow readable during truncateAfter()', () => {
    test.each([0, 1, 5, 99])('continues with the new entries after the %i that it delivered', async count => {
      const wal = await openWithBatch(200)
      const reader = wal.readable()[Symbol.asyncIterator]()
      await readUpTo(reader, count)
      await turns(1)
      const calls = [wal.truncateAfter(count), wal.append('new')]
      expect((await reader.next()).value).toMatchObject({ index: count + 1, data: 'new' })
      await Promise.all(calls)
    })

    test('drops the removed entries from its buffer', async () => {
      const wal = await openWithBatch(200)
      const stream = wal.readable({ highWaterMark: 16 })
      await once(stream, 'readable')
      expect([stream.read()?.index, stream.readableLength > 1]).toEqual([1, true])
      const calls = [wal.truncateAfter(1), wal.append('new')]
      expect((await stream[Symbol.asyncIterator]().next()).value).toMatchObject({ index: 2, data: 'new' })
      await Promise.all(calls)
    })

    test('is destroyed immediately if it delivered a removed entry', async () => {
      const wal = await openWithBatch(200)
      const stream = wal.readable()
      const reader = stream[Symbol.asyncIterator]()
      await readUpTo(reader, 100)
      const failed = once(stream, 'error')
      const truncated = wal.truncateAfter(99)
      expect(stream.destroyed).toBe(true)
      expect((await failed)[0]).toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex: 100, lastIndex: 100 })
      await walError(reader.next(), 'WAL_TRUNCATED')
      await truncated
    })
  })

  test.each(['tail', 'replay', 'readable'] as const)('a %s yields no old entries after reset()', async method => {
    for (const nextIndex of [2, 4, 5, 6, 11, 30]) {
      await using wal = await openWithBatch(10)
      const open: (options: { chunkMaxBytes: number }) => AsyncIterable<Entry<string>> = wal[method]
      const reader = open.call(wal, { chunkMaxBytes: 60 })[Symbol.asyncIterator]()
      await readUpTo(reader, 4)
      const calls = [wal.reset(nextIndex), wal.append('new')]
      if (nextIndex !== 5)
        expect((await walError(reader.next(), 'WAL_TRUNCATED')).lost).toBe(nextIndex < 5 ? 'after' : 'before')
      else if (method === 'replay') expect((await reader.next()).done).toBe(true)
      else expect((await reader.next()).value).toMatchObject({ index: 5, data: 'new' })
      await Promise.all(calls)
    }
  })

  test.each([1e9, 1e10, Number.MAX_SAFE_INTEGER - 10])(
    'reset(%d) allocates no memory for the skipped indexes',
    async index => {
      const wal = await openWithBatch(1)
      const before = process.memoryUsage().arrayBuffers
      await wal.reset(index)
      expect(await wal.append('next')).toBe(index)
      expect(process.memoryUsage().arrayBuffers - before).toBeLessThan(32 << 20)
      expect((await wal.get(index)).data).toBe('next')
    },
  )

  test('truncateAfter(lastIndex) emits no event and starts no segment', async () => {
    const wal = await openWithBatch(1)
    const { segments } = wal.stats()
    const events: unknown[] = []
    wal.on('truncate', event => events.push(event))
    await wal.truncateAfter(1)
    await turns()
    expect([wal.stats().segments, wal.lastIndex, events]).toEqual([segments, 1, []])
  })
}
