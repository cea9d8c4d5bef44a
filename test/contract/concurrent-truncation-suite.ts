import { once } from 'node:events'
import { describe, expect, test } from 'vitest'
import type { Entry } from '../../src/common/types/entries.js'
import type { Wal } from '../../src/common/types/log.js'
import { copyWal } from '../../src/extensions/admin/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { text } from '../../src/index.js'
import { collectData, type FixtureFactory, range } from '../helpers/log-fixture.js'
import { turns, walError } from '../helpers/waiting.js'

/** The expected contents, if calls take effect in order. */
interface Model {
  firstIndex: number
  entries: string[]
  /** Set once a tail truncation was accepted. It rejects the appends and tail truncations of the same tick. */
  isBarred?: boolean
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
  let expected: unknown
  const isInRange =
    method === 'truncateAfter'
      ? index <= lastIndex(model) && index >= model.firstIndex - 1
      : index <= Math.min(lastIndex(model), wal.lastIndex) + 1
  if (model.isBarred && method !== 'truncateBefore') expected = 'WAL_BACKPRESSURE'
  else if (method === 'append') expected = model.firstIndex + model.entries.push(data) - 1
  else if (method === 'reset') Object.assign(model, { firstIndex: index, entries: [] })
  else if (!isInRange) expected = 'WAL_INDEX_OUT_OF_RANGE'
  else if (method === 'truncateAfter') model.entries.length = index - model.firstIndex + 1
  else model.firstIndex += model.entries.splice(0, index - model.firstIndex).length
  model.isBarred ||= method === 'truncateAfter' || method === 'reset'
  expect(await outcome).toBe(expected)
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
    const model: Model = { firstIndex: 1, entries: range(1, 10).map(String) }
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

/** Truncations that overlap with readers and with each other. */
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

  test('truncateAfter() is validated against the result of an earlier truncateBefore()', async () => {
    const wal = await openWithBatch(100)
    const truncated = wal.truncateBefore(80)
    const error = await walError(wal.truncateAfter(50), 'WAL_INDEX_OUT_OF_RANGE')
    expect(error).toMatchObject({ firstIndex: 80, lastIndex: 100 })
    await truncated
    expect(await wal.append('next')).toBe(101)
  })

  test('waitForCommit() of a removed index resolves when the new entry commits', async () => {
    const wal = await openWithBatch(1)
    await wal.truncateAfter(0)
    const waiting = wal.waitForCommit(1).then(() => wal.committedIndex)
    await turns()
    await wal.append('new')
    expect(await waiting).toBe(1)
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
      expect([(await first).value?.data, ...(await collectData(cursor))]).toEqual(['1', '2'])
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
      await wal.truncateAfter(count)
      await wal.append('new')
      expect((await reader.next()).value).toMatchObject({ index: count + 1, data: 'new' })
    })

    test('drops the removed entries from its buffer', async () => {
      const wal = await openWithBatch(200)
      const stream = wal.readable({ highWaterMark: 16 })
      await once(stream, 'readable')
      expect([stream.read()?.index, stream.readableLength > 1]).toEqual([1, true])
      await wal.truncateAfter(1)
      await wal.append('new')
      expect((await stream[Symbol.asyncIterator]().next()).value).toMatchObject({ index: 2, data: 'new' })
    })

    test('is destroyed immediately if it delivered a removed entry', async () => {
      const wal = await openWithBatch(200)
      const stream = wal.readable()
      const reader = stream[Symbol.asyncIterator]()
      await readUpTo(reader, 100)
      const failed = once(stream, 'error')
      await wal.truncateAfter(99)
      expect(stream.destroyed).toBe(true)
      expect((await failed)[0]).toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex: 100, lastIndex: 100 })
      await walError(reader.next(), 'WAL_TRUNCATED')
    })
  })

  test.each(['tail', 'replay', 'readable'] as const)('a %s yields no old entries after reset()', async method => {
    for (const nextIndex of [2, 4, 5, 6, 11, 30]) {
      await using wal = await openWithBatch(10)
      const open: (options: { chunkMaxBytes: number }) => AsyncIterable<Entry<string>> = wal[method]
      const reader = open.call(wal, { chunkMaxBytes: 60 })[Symbol.asyncIterator]()
      await readUpTo(reader, 4)
      await wal.reset(nextIndex)
      if (method !== 'replay') await wal.append('new')
      if (nextIndex !== 5)
        expect((await walError(reader.next(), 'WAL_TRUNCATED')).lost).toBe(nextIndex < 5 ? 'after' : 'before')
      else if (method === 'replay') expect((await reader.next()).done).toBe(true)
      else expect((await reader.next()).value).toMatchObject({ index: 5, data: 'new' })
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
