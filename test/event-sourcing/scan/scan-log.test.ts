import { pipeline } from 'node:stream/promises'
import { firstValueFrom, lastValueFrom, map, type Observable, retry } from 'rxjs'
import { expect, onTestFinished, test, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, openWal, snapshotStore } from '../../../src/index.js'
import { type ScanLogOptions, scanLog } from '../../../src/rxjs.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { turns, until } from '../../helpers/waiting.js'

type Sale = { cents: number; note?: string }
type Total = { cents: number }

const BOUNDED = { retention: { maxBytes: 256 * 1024, holdForConsumers: ['total'] }, highWaterMark: 16 * 1024 }
const sales = (count: number, cents = 1): Sale[] => Array(count).fill({ cents, note: 'x'.repeat(1000) })
const add = (total: Total, sale: Sale) => Object.assign(total, { cents: total.cents + sale.cents })
const centsOf = (view: Observable<Total>) => firstValueFrom(view.pipe(map(total => total.cents)))

async function setUp(logOptions = {}) {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { encoding: json<Sale>(), fileSystem, logger: fakeLogger().logger, ...logOptions })
  onTestFinished(() => wal.close())
  const snapshots = snapshotStore<Total>('/snapshots', { fileSystem })
  const empty = { cents: 0 }
  const scan = (options: Partial<ScanLogOptions<Sale, Total>> = {}) =>
    scanLog(wal, { snapshots, initial: () => empty, evolve: add, saveIntervalMs: 3_600_000, ...options })
  return { wal, snapshots, scan, fileSystem }
}

test('shows no subscriber a part of a batch that is larger than a chunk', async () => {
  const { wal, scan } = await setUp()
  const seen = new Set<number>()
  const subscribe = () => view.subscribe(total => seen.add(total.cents))
  const view = scan({
    evolve(total, sale, { index }): Total {
      if (index % 500 === 0) queueMicrotask(subscribe)
      return add(total, sale)
    },
  })
  subscribe()
  for (let n = 0; n < 3; n++) await wal.appendBatch([...sales(1200), ...sales(1200, -1)])
  await centsOf(view)
  expect([...seen]).toEqual([0])
})

test('counts each entry once when it retries an evolve() that has failed halfway, and a failed save', async () => {
  const { wal, snapshots, scan } = await setUp()
  await wal.appendBatch(sales(5))
  const evolve = vi.fn(add).mockImplementationOnce((total, sale) => {
    add(total, sale)
    vi.spyOn(snapshots, 'save').mockRejectedValueOnce(new Error('disk'))
    throw new Error('halfway')
  })
  scan({ evolve }).pipe(retry(2)).subscribe()
  await expect.poll(() => snapshots.load(wal)).toMatchObject({ index: 5, state: { cents: 5 } })
})

test.each([
  ['must be synchronous', async (total: Total) => total],
  ['returned no state', () => undefined],
])('fails with "evolve() %s"', async (message, evolve) => {
  const { wal, scan } = await setUp()
  await wal.append({ cents: 1 })
  await expect(centsOf(scan({ evolve: evolve as never }))).rejects.toThrow(message)
})

test('releases a full log after a crash between the save and the seek, and never waits for the interval', async () => {
  const { wal, snapshots, scan } = await setUp(BOUNDED)
  const writing = pipeline(sales(1000), wal.writable())
  await until(() => wal.status === 'paused')
  await snapshots.save(wal, wal.committedIndex, { cents: wal.committedIndex })
  const view = scan({ hold: wal.consumer('total') })
  await Promise.race([writing, lastValueFrom(view)])
  expect(await centsOf(view)).toBe(1000)
})

test('refuses a log with retention if it has no hold', async () => {
  const { scan } = await setUp(BOUNDED)
  expect(() => scan()).toThrow("needs 'hold'")
})

test.each([{ holdForConsumers: false }, { holdForConsumers: ['other'] }, { whenFull: 'drop-oldest' }])(
  'refuses a hold with %o',
  async change => {
    const { wal, scan } = await setUp({ retention: { ...BOUNDED.retention, ...change } })
    expect(() => scan({ hold: wal.consumer('total') })).toThrow('must list its name')
  },
)

test('does not move a consumer that is running', async () => {
  const { wal, scan } = await setUp()
  const hold = wal.consumer('total')
  void hold.run(() => {})
  await expect(centsOf(scan({ hold }))).rejects.toMatchObject({ code: 'WAL_CONSUMER_ACTIVE' })
})

test('has moved the hold before its first answer, and saves nothing for a second one', async () => {
  const { wal, snapshots, scan } = await setUp({ ...BOUNDED, startIndex: 100 })
  await wal.appendBatch(sales(5))
  const hold = wal.consumer('total')
  const view = scan({ hold })
  await centsOf(view)
  expect(hold.checkpointIndex).toBe(104)
  const save = vi.spyOn(snapshots, 'save')
  expect(await centsOf(view)).toBe(5)
  expect(save).not.toHaveBeenCalled()
})

test('replaces the older snapshot when the log is idle', async () => {
  const { wal, snapshots, scan } = await setUp()
  await wal.appendBatch(sales(5))
  scan({ saveIntervalMs: 1 }).subscribe()
  await expect.poll(() => snapshots.prune(wal)).toMatchObject({ retainFrom: 6 })
})

test('waits for the save of an earlier subscription, and fails if the log closes meanwhile', async () => {
  const { wal, scan } = await setUp()
  const gate = deferred<void>()
  const seek = vi.fn(() => gate.promise)
  const view = scan({ hold: { name: 'total', seek } })
  const first = view.subscribe()
  await until(() => seek.mock.calls.length > 0)
  first.unsubscribe()
  const second = lastValueFrom(view).catch(error => error.code)
  await turns(50)
  await wal.close()
  gate.reject(new Error('closed'))
  expect(await second).toBe('WAL_CLOSED')
  await expect(centsOf(view)).rejects.toMatchObject({ name: 'EmptyError' })
})

test('emits its state if close() cuts its first save short', async () => {
  const { wal, scan } = await setUp()
  await wal.appendBatch(sales(3))
  const seek = () => wal.close().then(() => Promise.reject(new Error('closed')))
  expect(await lastValueFrom(scan({ hold: { name: 'total', seek } }))).toEqual({ cents: 3 })
})

test('refuses a second view with the same snapshots or the same hold', async () => {
  const { wal, scan, fileSystem } = await setUp()
  await centsOf(scan({ hold: wal.consumer('total') }))
  expect(() => scan()).toThrow('uses the snapshots')
  const snapshots = snapshotStore<Total>('/other', { fileSystem })
  expect(() => scan({ snapshots, hold: wal.consumer('total') })).toThrow('uses the hold')
})

test('drops the entries that truncateAfter() has removed', async () => {
  const { wal, scan } = await setUp()
  await wal.appendBatch(sales(5))
  const view = scan({ hold: wal.consumer('total') })
  view.pipe(retry(1)).subscribe()
  await wal.waitForProcessed('total', 5)
  await wal.truncateAfter(2)
  expect(await centsOf(view)).toBe(2)
})

test('gives a late subscriber no state from before its subscription', async () => {
  const { wal, scan } = await setUp()
  const view = scan()
  view.subscribe()
  for (let cents = 1; cents <= 3; cents++) {
    await wal.append({ cents: 1 })
    expect(await centsOf(view)).toBe(cents)
  }
})

test('answers if the log is truncated while the snapshot is being loaded', async () => {
  const { wal, snapshots, scan } = await setUp()
  await wal.appendBatch(sales(5))
  vi.spyOn(snapshots, 'load').mockImplementationOnce(() => wal.truncateAfter(2).then(() => undefined))
  expect(await centsOf(scan())).toBe(2)
})

test('refuses a late view on a trimmed log until it is given a first snapshot', async () => {
  const { wal, snapshots, scan } = await setUp()
  await wal.appendBatch(sales(5))
  await wal.truncateBefore(3)
  const view = scan()
  await expect(centsOf(view)).rejects.toThrow('a new view needs')
  await snapshots.save(wal, wal.firstIndex - 1, { cents: 0 })
  expect(await centsOf(view)).toBe(3)
})
