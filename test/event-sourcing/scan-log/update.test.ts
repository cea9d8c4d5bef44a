// update() decides on a copy of the state that runs ahead. The view itself stays at the committed entries.

import { AsyncLocalStorage } from 'node:async_hooks'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom, map } from 'rxjs'
import { describe, expect, expectTypeOf, onTestFinished, test, vi } from 'vitest'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Entry, followWal, json, openWal, structured } from '../../../src/index.js'
import { type ScanLogOptions, scanLog, type UpdatableView } from '../../../src/rxjs.js'
import { builtin } from '../../../src/util/builtins.js'
import { systemClock } from '../../../src/util/clock.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { rejection, turns, until } from '../../helpers/waiting.js'

const POISON = -1
const LIST: ScanLogOptions<number, number[]> = {
  initial: () => [],
  evolve(list, value) {
    list.push(value)
    if (value === POISON) throw new Error('poison')
    return list
  },
}
const appendLength = (list: number[]) => [list.length]
const range = (length: number) => Array.from({ length }, (_, n) => n)

function countingCopies() {
  const plain = structured<number[]>()
  const decode = vi.fn((bytes: Buffer) => plain.decode(bytes))
  return { encoding: { ...plain, decode }, copies: () => decode.mock.calls.length }
}

async function open(logOptions = {}) {
  const fileSystem = new SimulatedFileSystem()
  const disk = new DiskSwitch(fileSystem)
  const options = { encoding: json<number>(), fileSystem, logger: fakeLogger().logger }
  const wal = await openWal('/log', { ...options, ...logOptions })
  onTestFinished(() => {
    disk.set('ok')
    return wal.close()
  })
  return { wal, disk, options }
}

async function setUp(logOptions = {}, viewOptions = LIST) {
  const { wal, disk, options } = await open(logOptions)
  const view = scanLog(wal, 'list', viewOptions)
  const errors: unknown[] = []
  const running = view.subscribe({ error: error => errors.push(error) })
  const query = () => firstValueFrom(view.pipe(map(list => [...list])))
  await query()
  return { wal, disk, options, view, errors, running, query }
}

describe('update()', () => {
  test('lets concurrent calls and plain appends share a commit, in the order of the calls', async () => {
    const { wal, view, query } = await setUp()
    const onCommit = vi.fn()
    wal.on('commit', onCommit)
    await Promise.all(range(50).map(n => (n % 5 === 4 ? wal.append(n) : view.update(appendLength))))
    expect(await query()).toEqual(range(50))
    expect(onCommit).toHaveBeenCalledTimes(1)
  })

  test('waits for an append that was accepted before the first call', async () => {
    const { wal, view, query } = await setUp()
    await Promise.all([wal.append(0), view.update(appendLength), wal.append(1), view.update(appendLength)])
    expect(await query()).toEqual(range(4))
  })

  test('keeps a view that has no subscriber running, and saves it at close()', async () => {
    const { wal } = await open()
    const { encoding, copies } = countingCopies()
    const view = scanLog(wal, 'list', { ...LIST, encoding })
    await Promise.all([view.update(appendLength), firstValueFrom(view)])
    const copiesAtStart = copies()
    for (let n = 0; n < 3; n++) await view.update(appendLength).then(() => turns())
    expect(await firstValueFrom(view)).toEqual(range(4))
    expect(copies()).toBe(copiesAtStart)
    await wal.close()
    expect(wal.consumers()).toMatchObject([{ checkpointIndex: 4 }])
  })

  test('forgets the copy when the subscriber of the view leaves', async () => {
    const evolve = vi.fn(LIST.evolve)
    const { wal, view, running, query } = await setUp({}, { ...LIST, evolve })
    await view.update(appendLength)
    await query()
    running.unsubscribe()
    evolve.mockClear()
    await wal.append(1)
    await turns()
    expect(evolve).not.toHaveBeenCalled()
    await view.update(appendLength)
    expect(await query()).toEqual(range(3))
  })

  test.each(['drained', 'sync', 'close'] as const)(
    'makes %s() wait for the calls that have no copy yet',
    async method => {
      const { wal } = await open()
      const view = scanLog(wal, 'list', LIST)
      const calls = range(3).map(() => view.update(appendLength))
      expect(wal.writableNeedDrain).toBe(true)
      await wal[method]()
      expect(wal.lastIndex).toBe(3)
      await Promise.all(calls)
    },
  )

  test('stays exact if more arrives than it collects while the view is behind', async () => {
    const { wal } = await open({ encoding: json() })
    const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1 })
    view.subscribe()
    await firstValueFrom(view)
    const large = 'x'.repeat(900_000) as never
    const first = wal.append(0)
    const call = view.update(count => [count])
    await first
    await Promise.all(range(20).map(() => wal.append(large)))
    const { lastIndex } = await call
    expect((await wal.get(lastIndex))!.data).toBe(lastIndex - 1)
  })

  test.each([
    ['maxBatchBytes', { maxEntryBytes: 64, maxBatchBytes: 128 }, 200],
    ['retention.maxBytes', { retention: { maxBytes: 2 ** 18, holdForConsumers: ['list'] } }, 20_000],
  ])('keeps its copy if a batch exceeds %s', async (limit, logOptions, count) => {
    const { encoding, copies } = countingCopies()
    const { view } = await setUp(logOptions, { ...LIST, encoding })
    await view.update(appendLength)
    const copiesBefore = copies()
    await expect(view.update(() => range(count))).rejects.toThrow(limit)
    await view.update(appendLength)
    expect(copies()).toBe(copiesBefore)
  })

  test('rations the copies if evolve keeps throwing, and refuses the calls that have waited too long', async () => {
    const { encoding, copies } = countingCopies()
    const { view, query } = await setUp({}, { ...LIST, encoding })
    // Each copy takes a second of a clock that only copies and rests advance.
    const copiesBefore = copies()
    let restedMs = 0
    const monotonic = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => copies() * 1000 + restedMs)
    const setTimer = vi.spyOn(systemClock, 'setTimer').mockImplementation((callback, delayMs) => {
      const timer = setImmediate(() => {
        restedMs += delayMs
        callback()
      })
      return () => clearImmediate(timer)
    })
    onTestFinished(() => {
      monotonic.mockRestore()
      setTimer.mockRestore()
    })

    const errors = await Promise.all(range(100).map(() => rejection(view.update(() => [POISON]))))
    expect(errors[0]).toMatchObject({ message: 'poison' })
    expect(errors.at(-1)).toMatchObject({ code: 'WAL_OVERLOADED' })
    expect(copies() - copiesBefore).toBeLessThanOrEqual(3)
    await view.update(appendLength)
    expect(await query()).toEqual([0])
  })

  test('shows an uncommitted entry in no answer, query or snapshot', async () => {
    const { wal, disk, view, running, query } = await setUp()
    disk.set('held')
    const onSettled = vi.fn()
    const calls = [view.update(appendLength), view.update(() => []), view.update(() => expect.fail('sold out'))]
    for (const call of calls) call.then(onSettled, onSettled)
    await until(() => disk.holdsWrite)
    expect(await query()).toEqual([])
    running.unsubscribe()
    await turns()
    expect(onSettled).not.toHaveBeenCalled()
    expect(wal.consumers()).toMatchObject([{ checkpointIndex: 0 }])

    disk.set('ok')
    await until(() => onSettled.mock.calls.length === calls.length)
  })

  test('replaces every answer that depends on a failed write with its error', async () => {
    const { disk, view } = await setUp()
    disk.set('broken')
    const calls = [view.update(appendLength), view.update(() => []), view.update(() => expect.fail('sold out'))]
    expect(await Promise.all(calls.map(rejection))).toMatchObject(calls.map(() => ({ code: 'WAL_FAILED' })))
    await expect(view.update(() => [])).rejects.toMatchObject({ code: 'WAL_FAILED' })
  })

  test('gives both copies the same entries, except for their checksums', async () => {
    const { wal } = await open()
    const note = (seen: object[], entry: Entry<number>) => [...seen, { ...entry, checksum: 0 }]
    const view = scanLog(wal, 'entries', {
      initial: (): object[] => [],
      evolve: (seen, _value, entry) => note(seen, entry),
      onDelete: (seen, _key, entry) => note(seen, entry),
    })
    view.subscribe()
    await view.update(() => [])
    const transaction = wal.transaction()
    transaction.append(1)
    await Promise.all([
      transaction.commit(),
      wal.append(2, { key: 'k', term: 3, timestamp: 4.5, headers: { a: 'b' } }),
      view.update(() => [3, 4]),
      wal.deleteKey('k', 5),
      pipeline([6], wal.writable({ producer: { id: 'p' } })),
    ])
    const committed = await firstValueFrom(view)
    await view.update(seen => {
      expect(seen).toEqual(committed)
      return []
    })
    expect(committed).toHaveLength(6)
  })

  test.each([
    ['evolve throws', () => [7, POISON], /poison/],
    ['the encoding refuses a value', () => [7, Number.NaN], /NaN/],
    ['the log refuses the batch', () => range(200), /maxBatchBytes/],
    ['the function returns no array', () => 7 as never, /must return an array/],
  ])('stores nothing, and goes on, if %s', async (_name, decide, message) => {
    const { view, query, errors } = await setUp({ maxEntryBytes: 64, maxBatchBytes: 128 })
    const calls = [view.update(appendLength), view.update(decide), view.update(appendLength)]
    await expect(calls[1]).rejects.toThrow(message)
    await calls[2]
    expect(await query()).toEqual([0, 1])
    expect(errors).toEqual([])
  })

  test('refuses the values of a function that has appended itself', async () => {
    const { wal, view, query } = await setUp()
    await expect(view.update(() => [wal.submit(0)])).rejects.toThrow('append nothing itself')
    await view.update(appendLength)
    expect(await query()).toEqual([0, 1])
  })

  test('fails with the view if evolve throws at a plain append', async () => {
    const { wal, view } = await setUp()
    await view.update(appendLength)
    void wal.append(POISON)
    const decide = vi.fn(appendLength)
    await expect(view.update(decide)).rejects.toThrow('poison')
    expect(decide).not.toHaveBeenCalled()
  })

  test('does not decide on truncated entries, even if their indexes are used again', async () => {
    const { wal, view, query } = await setUp()
    await view.update(() => [0, 7])
    const truncating = wal.truncateAfter(1)
    await expect(view.update(() => [])).rejects.toMatchObject({ code: 'WAL_BACKPRESSURE' })
    await truncating
    await wal.append(1)
    await view.update(list => [list.at(-1)! + 1])
    expect(await query()).toEqual(range(3))
  })

  test('is committed by a later close(), and rejects after it', async () => {
    const { wal, view } = await setUp()
    const before = view.update(appendLength)
    const closing = wal.close()
    await expect(view.update(() => [])).rejects.toMatchObject({ code: 'WAL_CLOSED' })
    await closing
    expect(await before).toEqual({ firstIndex: 1, lastIndex: 1, count: 1 })
    await expect(view.update(() => [])).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  })

  test('goes on while a full log waits for the save of the view', async () => {
    const { wal } = await open({ retention: { maxBytes: 2 ** 18, holdForConsumers: ['count'] }, encoding: json() })
    const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1 })
    view.subscribe()
    const large = 'x'.repeat(1000) as never
    const caller = async () => {
      while ((await view.update(count => (count < 2000 ? [large] : []))).count > 0);
    }
    await Promise.all(range(50).map(caller))
    expect(await firstValueFrom(view)).toBe(2000)
    expect(wal.firstIndex).toBeGreaterThan(1500)
  })

  test('runs a function that waits for the copy in the async context of its call', async () => {
    const { wal, view, query } = await setUp()
    const request = new AsyncLocalStorage<number>()
    void wal.append(0)
    await Promise.all([1, 2, 3].map(id => request.run(id, () => view.update(() => [request.getStore() ?? 0]))))
    expect(await query()).toEqual(range(4))
  })

  test('rejects on a paused log while an earlier call waits for the copy', async () => {
    const { wal, disk, view } = await setUp()
    disk.set('full')
    Promise.all([wal.append(0), view.update(appendLength)]).catch(() => undefined)
    await until(() => wal.status === 'paused')
    await expect(view.update(appendLength)).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
  })

  test('keeps its copy if upcast refuses a value', async () => {
    const upcast = (value: unknown) => (value === 7 ? expect.fail('invalid') : value)
    const { view, query } = await setUp({ encoding: json({ upcast }) })
    const decide = vi.fn(appendLength)
    await view.update(decide)
    await expect(view.update(() => [1, 7])).rejects.toThrow('invalid')
    await view.update(decide)
    expect(decide.mock.calls[1]![0]).toBe(decide.mock.calls[0]![0])
    expect(await query()).toEqual([0, 1])
  })

  test('refuses values whose encoding has appended', async () => {
    const { wal, view, query } = await setUp()
    const call = view.update(() => [{ toJSON: () => wal.submit(0) } as never])
    await expect(call).rejects.toMatchObject({ code: 'WAL_WRONG_EXPECTED_INDEX' })
    await view.update(appendLength)
    expect((await query()).at(-1)).toBe(wal.lastIndex - 1)
  })

  test.each([() => [7], () => [], () => expect.fail('sold out')])('refuses a modification of the state', async end => {
    const { view, query } = await setUp()
    const call = view.update(list => {
      list.push(7)
      return end()
    })
    await expect(call).rejects.toThrow('has modified the state')
    await view.update(appendLength)
    expect(await query()).toEqual([0])
  })

  test('refuses a modification with an encoding whose bytes differ each time', async () => {
    const encoding = {
      name: 'salted',
      encode: (list: number[]) => Buffer.from(JSON.stringify([Math.random(), list])),
      decode: (bytes: Buffer) => JSON.parse(bytes.toString())[1],
    }
    const { view } = await setUp({}, { ...LIST, encoding })
    await view.update(appendLength)
    await expect(view.update(list => [list.push(7)])).rejects.toThrow('has modified the state')
  })

  test('checks only the first call on a large state', async () => {
    const { view } = await setUp({}, { ...LIST, initial: () => range(300_000) })
    const serialize = vi.spyOn(builtin('v8'), 'serialize')
    onTestFinished(() => serialize.mockRestore())
    await view.update(() => [])
    serialize.mockClear()
    await view.update(() => [])
    expect(serialize).not.toHaveBeenCalled()
  })

  test('is refused on a follower', async () => {
    const { options } = await open()
    await using follower = await followWal('/log', options)
    const view = scanLog(follower, 'list', { ...LIST, directory: '/views' })
    expectTypeOf(view).not.toHaveProperty('update')
    const call = (view as UpdatableView<number[], number>).update(appendLength)
    await expect(call).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
  })
})
