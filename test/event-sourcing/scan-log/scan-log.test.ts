import { existsSync, mkdirSync, readdirSync, rmSync, statSync, symlinkSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom, lastValueFrom, map, type Observable, retry, tap } from 'rxjs'
import { expect, expectTypeOf, onTestFinished, test, vi } from 'vitest'
import type { Snapshots } from '../../../src/event-sourcing/snapshots/store.js'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { openMemoryWal, SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, json, openWal, snapshotStore, structured, WalError } from '../../../src/index.js'
import { type ScanLogOptions, scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { flipBit } from '../../helpers/small-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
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
  const snapshots = snapshotStore<Total>('/log/snapshots/total', { fileSystem })
  const empty = { cents: 0 }
  const scan = (options: Partial<ScanLogOptions<Sale, Total>> = {}) =>
    scanLog(wal, 'total', {
      initial: () => empty,
      evolve: add,
      onDelete: total => total,
      saveIntervalMs: 3_600_000,
      ...options,
    })
  return { wal, snapshots, scan, fileSystem }
}

/** scanLog() creates its own store and consumer, so a spy needs their class. */
function classOf<Instance>(instance: Instance): Instance {
  onTestFinished(() => void vi.restoreAllMocks())
  return Object.getPrototypeOf(instance)
}

/** Returns the function that advances the monotonic clock. */
function stopClock(): (ms: number) => void {
  let now = systemClock.monotonic()
  const monotonic = vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
  onTestFinished(() => monotonic.mockRestore())
  return ms => {
    now += ms
  }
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
    vi.spyOn(classOf(snapshots), 'save').mockRejectedValueOnce(new Error('disk'))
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

test.each([new Map(), new Set()])('fails and saves nothing if evolve() returns the result of delete()', async state => {
  const { wal, snapshots, scan } = await setUp()
  await wal.append({ cents: 1 })
  const view = scan({ initial: () => state, evolve: (keys: typeof state) => keys.delete('tea') } as never)
  await expect(firstValueFrom(view)).rejects.toThrow('evolve() returned false for entry 1')
  expect(await snapshots.load(wal)).toMatchObject({ index: 0, state })
})

test('releases a full log after a crash between the save and the seek, and never waits for the interval', async () => {
  const { wal, snapshots, scan } = await setUp(BOUNDED)
  const writing = pipeline(sales(1000), wal.writable())
  await until(() => wal.status === 'paused')
  await snapshots.save(wal, wal.committedIndex, { cents: wal.committedIndex })
  const view = scan()
  await Promise.race([writing, lastValueFrom(view)])
  expect(await centsOf(view)).toBe(1000)
})

test.each([
  { holdForConsumers: true },
  { holdForConsumers: false },
  { holdForConsumers: ['other'] },
  { whenFull: 'drop-oldest' },
])('refuses a hold with %o', async change => {
  const { scan } = await setUp({ retention: { ...BOUNDED.retention, ...change } })
  expect(() => scan()).toThrow(/wait for 'total'.*must list its name/)
})

test('does not move a consumer of the same name', async () => {
  const { wal, scan } = await setUp()
  const consumer = wal.consumer('total')
  await wal.appendBatch(sales(2))
  await consumer.seek(2)
  expect(await centsOf(scan())).toBe(2)
  expect(consumer.checkpointIndex).toBe(1)
})

test('runs beside another consumer that is running', async () => {
  const { wal, scan } = await setUp(BOUNDED)
  void wal.consumer('uplink').run(() => {})
  await wal.appendBatch(sales(5))
  expect(await centsOf(scan())).toBe(5)
})

test('saves once for each interval, however many commits it has', async () => {
  const { wal, snapshots, scan } = await setUp()
  // The timers of RxJS use these.
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const view = scan({ saveIntervalMs: 1000 })
  const running = view.subscribe()
  await centsOf(view)

  const save = vi.spyOn(classOf(snapshots), 'save')
  for (let interval = 0; interval < 3; interval++) {
    for (const sale of sales(3)) await wal.append(sale).then(() => centsOf(view))
    vi.advanceTimersByTime(1000)
    await wal.waitForProcessed('total', wal.lastIndex)
    await until(() => vi.getTimerCount() === 1)
  }
  running.unsubscribe()
  expect(save.mock.calls.map(([, index]) => index)).toEqual([3, 6, 9])
})

test('has moved the hold before its first answer, and saves nothing for a second one', async () => {
  const { wal, snapshots, scan } = await setUp({ ...BOUNDED, startIndex: 100 })
  await wal.appendBatch(sales(5))
  const hold = wal.consumer('walrus.view.total')
  const view = scan()
  await centsOf(view)
  expect(hold.checkpointIndex).toBe(104)
  const save = vi.spyOn(classOf(snapshots), 'save')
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
  const seek = vi.spyOn(classOf(wal.consumer('walrus.view.total')), 'seek').mockReturnValue(gate.promise)
  const view = scan()
  const first = view.subscribe()
  await until(() => seek.mock.calls.length > 0)
  first.unsubscribe()
  const second = lastValueFrom(view).catch(error => error.code)
  await turns(50)
  expect(seek).toHaveBeenCalledOnce()
  await wal.close()
  gate.reject(new Error('closed'))
  expect(await second).toBe('WAL_CLOSED')
  await expect(centsOf(view)).rejects.toMatchObject({ name: 'EmptyError' })
})

test('emits its state if close() cuts its first save short', async () => {
  const { wal, scan } = await setUp()
  await wal.appendBatch(sales(3))
  const seek = () => wal.close().then(() => Promise.reject(new Error('closed')))
  vi.spyOn(classOf(wal.consumer('walrus.view.total')), 'seek').mockImplementation(seek)
  expect(await lastValueFrom(scan())).toEqual({ cents: 3 })
})

test.each(['total', 'Total', '../total', '.', ''])('refuses a second view with the name %j', async name => {
  const { wal, scan } = await setUp()
  await centsOf(scan())
  expect(() => scanLog(wal, name, { initial: () => 0, evolve: count => count })).toThrow('name')
})

test('drops the entries that truncateAfter() has removed', async () => {
  const { wal, scan } = await setUp()
  await wal.appendBatch(sales(5))
  const view = scan()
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
  vi.spyOn(classOf(snapshots) as Snapshots<Total>, 'loadNewest').mockImplementationOnce(async () => {
    await wal.truncateAfter(2)
    return { snapshot: undefined, hasOtherRevision: false, hasSkipped: false }
  })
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

test('yields inside a chunk, and shows no save or new subscriber a part of its batch meanwhile', async () => {
  const { wal, snapshots, scan } = await setUp()
  const seen = new Set<number>()
  const save = snapshots.save.bind(snapshots)
  vi.spyOn(classOf(snapshots), 'save').mockImplementation((log, at, total) => {
    seen.add(total.cents)
    return save(log, at, total)
  })
  const subscribe = () => view.subscribe(total => seen.add(total.cents))
  const passTime = stopClock()
  let centsInNextTurn = 0
  const view = scan({
    saveIntervalMs: 1,
    evolve(total, sale, { index }): Total {
      passTime(1)
      if (index === 1) setImmediate(() => (centsInNextTurn = total.cents))
      if (index % 100 === 1) setImmediate(subscribe)
      return add(total, sale)
    },
  })
  subscribe()
  await centsOf(view)
  await wal.appendBatch(Array(1000).fill({ cents: 1 }))
  await wal.waitForProcessed('total', 1000)
  expect(centsInNextTurn).toBeLessThan(16)
  expect([...seen]).toEqual([0, 1000])
})

test('does not yield inside a chunk while evolve() takes no time', async () => {
  const { wal, scan } = await setUp()
  await wal.appendBatch(Array(1000).fill({ cents: 1 }))
  stopClock()
  const centsInNextTurn = deferred<number>()
  const evolve = (total: Total, sale: Sale) => {
    if (total.cents === 0) setImmediate(() => centsInNextTurn.resolve(total.cents))
    return add(total, sale)
  }
  await centsOf(scan({ evolve }))
  expect(await centsInNextTurn.promise).toBe(1000)
})

test('leaves a state unchanged until the code that has awaited it resumes', async () => {
  const { wal, scan } = await setUp()
  const seek = async () => void (await wal.appendBatch(Array(1000).fill({ cents: 1 })))
  vi.spyOn(classOf(wal.consumer('walrus.view.total')), 'seek').mockImplementation(seek)
  const view = scan()
  const running = view.subscribe()
  const total = await firstValueFrom(view)
  for (let depth = 0; depth < 100; depth++) await Promise.resolve()
  expect(total.cents).toBe(0)
  running.unsubscribe()
})

test('stops calling evolve() when its last subscriber leaves, and saves nothing', async () => {
  const { wal, snapshots, scan } = await setUp()
  await wal.appendBatch(sales(5))
  const evolve = vi.fn((total: Total, sale: Sale) => {
    running.unsubscribe()
    return add(total, sale)
  })
  const running = scan({ evolve }).subscribe()
  await until(() => running.closed)
  await turns(50)
  expect(evolve).toHaveBeenCalledOnce()
  expect(await snapshots.load(wal)).toMatchObject({ index: 0 })
})

test('moves the hold back before it catches up from an older snapshot', async () => {
  const { wal, snapshots, scan, fileSystem } = await setUp(BOUNDED)
  const hold = wal.consumer('walrus.view.total')
  await wal.appendBatch(sales(5))
  await snapshots.save(wal, 2, { cents: 2 })
  const { path, position } = await snapshots.save(wal, 5, { cents: 5 })
  await hold.seek({ position })
  fileSystem.place(path, Buffer.from('damaged'))

  const heldAt = new Set<number>()
  const evolve = (total: Total, sale: Sale) => {
    heldAt.add(hold.checkpointIndex)
    return add(total, sale)
  }
  expect(await centsOf(scan({ evolve }))).toBe(5)
  expect([...heldAt]).toEqual([2])
  expect(hold.checkpointIndex).toBe(5)
})

test('replaces the older snapshot of an earlier subscription when the log is idle', async () => {
  const { wal, snapshots, scan } = await setUp()
  await wal.appendBatch(sales(5))
  const view = scan({ saveIntervalMs: 1 })
  await centsOf(view)
  view.subscribe()
  await expect.poll(() => snapshots.prune(wal)).toMatchObject({ retainFrom: 6 })
})

test('reaches the end of a log whose last entry is lost, but only with skipGaps', async () => {
  const { wal: damaged, fileSystem } = await setUp()
  for (const note of ['kept', 'LOST', 'cut']) await damaged.append({ cents: 1, note })
  await damaged.close()
  const segment = `/log/${fileSystem.listSync('/log').find(name => name.endsWith('.wal'))}`
  flipBit(fileSystem, segment, fileSystem.contents(segment).indexOf('LOST'))
  await repairWal('/log', { strategy: 'salvage', dryRun: false, fileSystem })
  await using wal = await openWal('/log.repaired', { encoding: json<Sale>(), fileSystem, logger: fakeLogger().logger })
  await wal.truncateAfter(2)

  const query = (skipGaps: boolean) => {
    return centsOf(scanLog(wal, `skips-${skipGaps}`, { initial: () => ({ cents: 0 }), evolve: add, skipGaps }))
  }
  await expect(query(false)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  expect(await query(true)).toBe(1)
})

test('answers while an import keeps the log full', async () => {
  const { wal, scan } = await setUp(BOUNDED)
  const importing = pipeline(sales(3000), wal.writable())
  const view = scan()
  view.subscribe()
  expect(await centsOf(view)).toBeLessThan(3000)
  await importing
  expect(await centsOf(view)).toBe(3000)
})

test.each([0, 1, 2, 3, 5, 8, 13, 21])(
  'ends with the total or WAL_CLOSED at a close() after %i appends',
  async count => {
    const { wal, scan, fileSystem } = await setUp(BOUNDED)
    fileSystem.slow = () => turns(1)
    const ending = lastValueFrom(scan()).catch(error => error.code)
    for (const sale of sales(count)) await wal.append(sale)
    await wal.close()
    expect([{ cents: count }, 'WAL_CLOSED']).toContainEqual(await ending)
  },
)

test('lets retry() end when the log closes before the first state', async () => {
  const { wal, scan } = await setUp()
  const error = vi.fn()
  const ending = lastValueFrom(scan().pipe(tap({ error }), retry(50)), { defaultValue: undefined })
  await wal.close()
  await ending
  expect(error).toHaveBeenCalledOnce()
})

test.each([
  ['initial() must be synchronous', async () => ({ cents: 0 })],
  ['initial() returned no state', () => {}],
])('fails with "%s", and saves nothing', async (message, initial) => {
  const { wal, snapshots, scan } = await setUp()
  await expect(centsOf(scan({ initial: initial as never }))).rejects.toThrow(message)
  expect(await snapshots.load(wal)).toBeUndefined()
})

test.runIf(CAN_SHARE)('refuses a shared log', async () => {
  const directory = tempDirectory('scan')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  await using shared = await shareWal(`${directory}/log`, { encoding: json<Sale>() })
  const options = { initial: () => ({ cents: 0 }), evolve: add }
  expect(() => scanLog(shared as never, 'total', options)).toThrow('#a-view-of-a-shared-log')
})

test('prunes after a save that close() has overtaken, so that short runs leave only two snapshots', async () => {
  const { wal, snapshots, scan, fileSystem } = await setUp()
  await wal.appendBatch(sales(3))
  for (const cents of [1, 2]) await snapshots.save(wal, cents, { cents })
  const save = snapshots.save.bind(snapshots)
  vi.spyOn(classOf(snapshots), 'save').mockImplementation((...args) => save(...args).finally(() => void wal.close()))
  await lastValueFrom(scan())
  expect(fileSystem.listSync(snapshots.directory)).toHaveLength(2)
})

test('gives evolve() payloads that it may keep and change', async () => {
  const fileSystem = new SimulatedFileSystem()
  await using wal = await openWal('/log', { fileSystem })
  await wal.appendBatch([Buffer.of(1), Buffer.of(2)])
  const last = await firstValueFrom(
    scanLog(wal, 'last', { initial: (): Buffer | null => null, evolve: (_, data) => data }),
  )
  expect(last!.buffer.byteLength).toBe(1)
})

test('logs the entry at which evolve() fails, and not again at each retry', async () => {
  const error = vi.fn()
  const { wal, scan } = await setUp({ logger: { ...fakeLogger().logger, error } })
  await wal.appendBatch([{ cents: 1 }, null as never])
  await expect(centsOf(scan().pipe(retry(3)))).rejects.toThrow(TypeError)
  expect(error.mock.calls).toMatchObject([[{ view: 'total', index: 2 }, 'view failed']])
})

test('answers on a full disk, and moves its hold only once there is space', async () => {
  const { wal, snapshots, scan, fileSystem } = await setUp(BOUNDED)
  await snapshots.save(wal, 0, { cents: 0 })
  await wal.appendBatch(sales(5))
  fileSystem.capacityBytes = fileSystem.usedBytes
  const hold = wal.consumer('walrus.view.total')
  const view = scan({ saveIntervalMs: 1 })
  view.subscribe()
  expect([await centsOf(view), hold.checkpointIndex]).toEqual([5, 0])
  fileSystem.capacityBytes = Infinity
  await wal.waitForProcessed('total', 5)
})

test.each([0, 3, 8, 21, 34])('writes nothing after a close() that follows its start by %i turns', async count => {
  const { wal, scan, fileSystem } = await setUp()
  fileSystem.slow = ({ path }) => (path.startsWith('/log/snapshots') ? turns(2) : undefined)
  const running = scan().subscribe()
  await turns(count)
  running.unsubscribe()
  await wal.close()
  const { operations } = fileSystem
  await turns(100)
  expect(fileSystem.operations).toBe(operations)
})

test('takes the type of its state from initial(), and runs on a log in memory', async () => {
  await using wal = await openMemoryWal()
  const view = scanLog(wal, 'map', { initial: () => new Map<string, number>(), evolve: state => state })
  expectTypeOf((await firstValueFrom(view)).get('tea')).toEqualTypeOf<number | undefined>()
})

test('without retention, keeps running on a full disk, but does not start without saving', async () => {
  const warn = vi.fn()
  const { wal, scan, fileSystem } = await setUp({ logger: { ...fakeLogger().logger, warn } })
  const view = scan({ saveIntervalMs: 1 })
  const running = view.subscribe()
  await centsOf(view)
  await wal.appendBatch(sales(5))
  fileSystem.capacityBytes = 0
  await expect
    .poll(() => warn)
    .toHaveBeenCalledWith(expect.anything(), 'no space or file descriptor left, snapshot postponed')
  expect(await centsOf(view)).toBe(5)

  running.unsubscribe()
  await expect(centsOf(view)).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
})

class Book {
  orders = []
}

test.each([new Date(0), new Book(), { toJSON: () => 1 }])(
  'refuses %o with a json() that has no upcast',
  async value => {
    const { wal, fileSystem } = await setUp()
    const initial = () => ({ all: [value] })
    const query = (name: string, encoding = json()) =>
      firstValueFrom(scanLog<Sale, unknown>(wal, name, { initial, evolve: state => state, encoding }))

    await expect(query('bare')).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY' })
    await query('upcast', json({ upcast: initial }))
    await snapshotStore('/no-view', { fileSystem, encoding: json() }).save(wal, 0, initial())
  },
)

test.each([
  ['structured()', structured()],
  ['a wrapped structured()', { ...structured(), encode: (state: unknown) => structured().encode(state) }],
])('refuses an instance with %s, which still takes one outside a view', async (_, encoding) => {
  const { wal, fileSystem } = await setUp()
  const query = (name: string, book: unknown) =>
    firstValueFrom(scanLog<Sale, unknown>(wal, name, { initial: () => [book], evolve: state => state, encoding }))

  expect(await query('converted', { ...new Book() })).toEqual([{ orders: [] }])
  await expect(query('forgotten', new Book())).rejects.toThrow('An instance of Book')
  await snapshotStore('/no-view', { fileSystem, encoding }).save(wal, 0, new Book())
})

test.each([
  ['is only queried', true],
  ['has failed', false],
])('sets health() of a view that %s to %s', async (kind, ok) => {
  const { wal, scan } = await setUp()
  const passTime = stopClock()
  const view = scan()
  if (kind !== 'is only queried') view.subscribe({ error() {} })
  await centsOf(view)
  await wal.append(kind === 'has failed' ? (null as never) : { cents: 1 })
  await turns(20)
  health(wal)
  passTime(9_000_000)
  expect(health(wal).ok).toBe(ok)
})

test('makes compact() wait for its next save', async () => {
  const { wal, scan } = await setUp()
  const view = scan()
  await wal.append({ cents: 1 }, { key: 'a' })
  await wal.deleteKey('a', { cents: 0 })
  expect(await wal.compact()).toMatchObject({ erasedEntries: 0, heldBy: ["view 'total'"] })
  await centsOf(view)
  expect(await wal.compact()).toMatchObject({ erasedEntries: 1, heldBy: [] })
})

test.each(['delete', 'start', 'end'] as const)('keeps its total after a "%s" of its consumer', async change => {
  const { wal, scan } = await setUp(BOUNDED)
  const view = scan()
  await wal.appendBatch(sales(2))
  await centsOf(view)
  await wal.appendBatch(sales(3))
  await (change === 'delete'
    ? expect(wal.deleteConsumer('walrus.view.total')).rejects.toThrow('Only if it is retired')
    : wal.consumer('walrus.view.total').seek(change))
  expect(await centsOf(view)).toBe(5)
  expect(wal.consumers()).toMatchObject([{ checkpointIndex: 5 }])
})

test('needs a directory on a follower, and takes none on a writer', async () => {
  const { wal, scan, fileSystem } = await setUp()
  await wal.appendBatch(sales(2))
  await using follower = await followWal('/log', { encoding: json<Sale>(), fileSystem })
  await follower.catchUp()
  const options = { initial: () => ({ cents: 0 }), evolve: add, encoding: json<Total>(), moveHold: vi.fn() }
  expect(() => scan({ directory: '/views' })).toThrow("takes no 'directory'")
  expect(() => scanLog(follower, 'total', options)).toThrow("needs a 'directory'")
  expect(await centsOf(scanLog(follower, 'total', { ...options, directory: '/views' }))).toBe(2)
  expect(options.moveHold).toHaveBeenLastCalledWith(await wal.entryId(2))
})

test.skipIf(process.platform === 'win32')("uses the log's fileMode, and writes only into its directory", async () => {
  const directory = tempDirectory('scan')
  const wal = await openWal(directory, { encoding: json<Sale>(), fileMode: 0o640, logger: fakeLogger().logger })
  const scan = (name: string) => scanLog(wal, name, { initial: () => ({ cents: 0 }), evolve: add })
  await centsOf(scan('total'))
  const own = `${directory}/snapshots/total`
  expect([own, `${own}/${readdirSync(own)[0]}`].map(path => statSync(path).mode & 0o777)).toEqual([0o750, 0o640])
  symlinkSync(own, `${directory}/snapshots/linked`)
  await expect(centsOf(scan('linked'))).rejects.toThrow('is a symbolic link')

  rmSync(directory, { recursive: true })
  mkdirSync(directory)
  await expect(centsOf(scan('late'))).rejects.toMatchObject({ code: 'WAL_FAILED' })
  expect(existsSync(`${directory}/snapshots`)).toBe(false)
  await wal.close().catch(() => undefined)
  rmSync(directory, { recursive: true })
})

/** Starts a view of almost 1 MB with one unsaved entry. `savesIn()` lets some seconds pass, and counts the saves. */
async function startLargeView(saveIntervalMs?: number) {
  const { wal, scan, snapshots, fileSystem } = await setUp(BOUNDED)
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const passTime = stopClock()
  const initial = () => ({ cents: 0, note: 'x'.repeat(990_000) })
  const view = scan({ initial, saveIntervalMs })
  const running = view.subscribe({ error() {} })
  await centsOf(view)
  await wal.append({ cents: 1 }, { key: 'a' })
  const save = vi.spyOn(classOf(snapshots), 'save')

  async function savesIn(seconds: number): Promise<number> {
    save.mockClear()
    for (let passed = 0; passed < seconds; passed += 5) {
      await turns(20)
      health(wal) // The stall timer starts at the first check.
      passTime(5000)
      vi.advanceTimersByTime(5000)
    }
    await turns(20)
    return save.mock.calls.length
  }
  return { wal, view, running, save, savesIn, initial, fileSystem }
}

test.each([
  [undefined, 100],
  [15_000, 15],
  [300_000, 300],
])('with saveIntervalMs %s, saves 1 MB after %i s, and is healthy until then', async (saveIntervalMs, seconds) => {
  const { wal, savesIn } = await startLargeView(saveIntervalMs)
  await wal.append({ cents: 1 }, { key: 'a', deletes: 'earlier' })
  expect(await savesIn(seconds - 5)).toBe(0)
  expect(health(wal).reasons).toEqual([])
  expect(await savesIn(5)).toBe(1)
})

test('saves a large view once within 10 s after a rotation or deleteKey()', async () => {
  const { wal, savesIn } = await startLargeView()
  await wal.rotate()
  expect([await savesIn(10), await savesIn(50)]).toEqual([1, 0])
  await wal.deleteKey('a', { cents: 0 })
  expect([await savesIn(10), await savesIn(50)]).toEqual([1, 0])
})

test('keeps the saveIntervalMs of a large view after a rotation or deleteKey()', async () => {
  const { wal, savesIn } = await startLargeView(50_000)
  await wal.rotate()
  await wal.deleteKey('a', { cents: 0 })
  expect([await savesIn(45), await savesIn(5)]).toEqual([0, 1])
})

test('saves a large view of a follower every 10 s', async () => {
  const { wal, running, savesIn, initial, fileSystem } = await startLargeView()
  running.unsubscribe()
  await wal.waitForProcessed('total', 1)
  const follower = await followWal(wal.directory, { encoding: json<Sale>(), fileSystem })
  onTestFinished(() => follower.close())
  const view = scanLog(follower, 'total', { initial, evolve: add, directory: '/views' })
  view.subscribe()
  await centsOf(view)
  expect(await savesIn(10)).toBe(1)
})

test.each(['has failed', 'lacks space'])('fails health() for a view that %s', async fault => {
  const { wal, save, savesIn } = await startLargeView()
  if (fault === 'lacks space') save.mockRejectedValue(new WalError('WAL_NO_SPACE', 'full'))
  else await wal.append(null as never)
  await savesIn(fault === 'lacks space' ? 165 : 65)
  const reason = fault === 'lacks space' ? /total is stalled: the view 'total'/ : /total has stopped: .*\(entry 2\)/
  expect(health(wal).reasons).toEqual([expect.stringMatching(reason)])
})

test('passes health() within 10 s after a full disk has space again, even with a long interval', async () => {
  const { wal, save, savesIn } = await startLargeView(300_000)
  save.mockRejectedValue(new WalError('WAL_NO_SPACE', 'full'))
  await savesIn(370)
  expect(health(wal).ok).toBe(false)

  save.mockReset()
  expect(await savesIn(10)).toBe(1)
  expect(health(wal).reasons).toEqual([])
})

test('saves again at once if the log has filled up during a save', async () => {
  const { wal, save, savesIn } = await startLargeView(10_000)
  const resumed = deferred<void>()
  save.mockImplementationOnce(function (this: Snapshots<Total>, ...args) {
    return this.save(...args).finally(() => resumed.promise)
  })
  await savesIn(10)
  const imported = pipeline(sales(600), wal.writable())
  await until(() => wal.status === 'paused')
  await turns(50)

  // Each retry of the full log emits 'pause', which would start that save too.
  const listeners = wal.listeners('pause')
  wal.removeAllListeners('pause')
  save.mockClear()
  resumed.resolve()
  await turns(50)
  expect(save).toHaveBeenCalled()

  for (const listener of listeners) wal.on('pause', listener)
  await imported
})

test('saves a large view at once when its log is full', async () => {
  const { wal, save } = await startLargeView()
  await pipeline(sales(600), wal.writable())
  expect(save).toHaveBeenCalled()
  expect(wal.firstIndex).toBeGreaterThan(1)
})
