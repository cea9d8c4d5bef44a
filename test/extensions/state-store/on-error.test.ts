import { once } from 'node:events'
import { expect, it, vi } from 'vitest'
import type { ProcessOptions } from '../../../src/extensions/state-store/index.js'
import { json } from '../../../src/index.js'
import {
  catchUp,
  count,
  dataOf,
  emitTooMuch,
  feed,
  increment,
  memoryLog,
  SMALL_BATCHES,
  type Step,
  setUp,
  stateOf,
  upTo,
} from './helpers.js'

const onError: ProcessOptions['onError'] = (_error, { index }, tx) => tx.emit(`bad ${index}`)

it.each([1, 2 ** 20])('takes back a failed step, and runs instead of it (chunks of %i bytes)', async chunkMaxBytes => {
  const { store, input, output } = await setUp()
  for (const _ of upTo(3)) await input.appendBatch(upTo(2))
  const step: Step = (entry, tx) => {
    for (const key of tx.keys({ prefix: 'last/', limit: 1 })) tx.delete(key)
    tx.set(`last/${entry.index}`, tx.keys('last/').length)
    count(entry, tx)
    if (entry.index === 3) throw new Error('bad')
    // A step that catches this error has failed too.
    if (entry.index === 6) expect(() => tx.emit(0, { key: '' })).toThrow()
  }
  await catchUp(store, input, step, { onError, chunkMaxBytes })
  expect(await dataOf(output)).toEqual([1, 2, 'bad 3', 3, 4, 'bad 6'])
  expect(stateOf(store)).toEqual({ n: 4, 'last/5': 0 })
})

it('stops at the entry for which it throws, and keeps what it did before', async () => {
  const { store, input } = await setUp(5)
  const tolerateTwo: ProcessOptions['onError'] = (error, _entry, tx) => {
    increment(tx)
    if (tx.get('n') > 2) throw error
  }
  for (const _ of upTo(2)) {
    const running = catchUp(store, input, () => expect.unreachable(), { onError: tolerateTwo })
    await expect(running).rejects.toMatchObject({ index: 3 })
    expect(store.get('n')).toBe(2)
  }
})

it('gets an entry that cannot be decoded, and one whose filter throws, as they are stored', async () => {
  const { store } = await setUp()
  const upcast = (value: unknown) => (value === 2 ? expect.unreachable() : { value })
  const input = await memoryLog({ encoding: json({ upcast }) })
  await feed(input, 4)
  await expect(catchUp(store, input)).rejects.toMatchObject({ index: 2, cause: { code: 'WAL_INVALID_ENTRY' } })

  const record = vi.fn<NonNullable<ProcessOptions['onError']>>()
  const filter: ProcessOptions['filter'] = entry => {
    Object.assign(entry.data!, { value: 'changed' })
    return entry.index !== 3 || expect.unreachable()
  }
  await catchUp(store, input, count, { onError: record, filter })
  expect(record.mock.calls.map(([, { data, bytes }]) => [data, bytes?.toString()])).toEqual([
    [undefined, '2'],
    [{ value: 3 }, undefined],
  ])
  expect(store.get('n')).toBe(2)
})

it('gets the entry whose result has the wrong version, also after an append of other code', async () => {
  const { store, input, output } = await setUp()
  await input.appendBatch(['a', 'b', 'a', 'raced', 'c'])
  const step: Step = ({ data }, tx) => {
    tx.emit(data, { key: `${data}`, expectedVersion: 0 })
    if (data === 'raced') void output.append('foreign', { key: 'raced' })
  }
  await catchUp(store, input, step, { onError })
  expect(await dataOf(output)).toEqual(['foreign', 'a', 'b', 'bad 3', 'bad 4', 'c'])
})

it('gets the entry whose result exceeds what retention allows, also inside a batch', async () => {
  const { store, input, output } = await setUp(0, { retention: { maxBytes: 2 ** 18 } })
  await input.appendBatch(upTo(3))
  await catchUp(store, input, ({ index }, tx) => tx.emit(index === 2 ? 'x'.repeat(200_000) : index), { onError })
  expect(await dataOf(output)).toEqual([1, 'bad 2', 3])
})

it.each([
  { limit: 2 ** 12, options: { maxEntryBytes: 2 ** 12 } },
  { limit: 2 ** 17, options: { retention: { maxBytes: 2 ** 18 } } },
])('is not stopped by a result that is close to a limit of $limit bytes', async ({ limit, options }) => {
  const { store, input } = await setUp(100, options)
  const step: Step = ({ index }, tx) => tx.emit('x'.repeat(limit - index))
  await catchUp(store, input, step, { onError: (_error, _entry, tx) => increment(tx) })
  expect(store.get('n')).toBeLessThan(100)
})

it('is not called for a batch or an output that is full', async () => {
  const { store, input, output } = await setUp(200, { maxBatchBytes: 100 })
  output.setDisk('full')
  const running = catchUp(store, input, count, { onError })
  await once(output, 'pause')
  output.setDisk('ok')
  await Promise.all([output.resume(), running])
  expect(await dataOf(output)).toEqual(upTo(200))
})

it.each<[string, Step]>([
  ['emit()', (_entry, tx) => void upTo(20).map(() => tx.emit('x'.repeat(4000)))],
  ['the commit', (_entry, tx) => emitTooMuch(tx)],
])('names the entry whose results exceed a batch in %s, and stops there', async (_where, emit) => {
  const { store, input } = await setUp(5, SMALL_BATCHES)
  const running = catchUp(store, input, (entry, tx) => (entry.index === 4 ? emit : count)(entry, tx), { onError })
  await expect(running).rejects.toMatchObject({ index: 4, message: expect.stringMatching(/entry 4.*maxBatchBytes/) })
  expect(store.get('n')).toBe(3)
})

it('does not hide that a step returns a promise, and must not be async itself', async () => {
  const { store, input } = await setUp(1)
  await expect(catchUp(store, input, () => Promise.resolve(), { onError })).rejects.toThrow('must be synchronous')
  await expect(catchUp(store, input, count, { onError: async () => undefined })).rejects.toThrow('must be synchronous')
})
