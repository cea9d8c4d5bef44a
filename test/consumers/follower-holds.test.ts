import { AsyncLocalStorage } from 'node:async_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { firstValueFrom } from 'rxjs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { type CompactReport, followWal, json, openWal, project, type WalFollower } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { systemClock } from '../../src/util/clock.js'
import { deferred } from '../../src/util/waiters.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'

const HOUR_MS = 3_600_000
const POLL_MS = 100
const HELD = { erasedEntries: 0, heldBy: [expect.stringContaining("reader 'books' of a follower")] }
const ERASED = { erasedEntries: 1, heldBy: [] }

type Book = (follower: WalFollower<number>) => Promise<unknown>

async function setUp(options = {}) {
  const fileSystem = new SimulatedFileSystem()
  const common = { encoding: json<number>(), fileSystem, logger: fakeLogger().logger }
  // The wait of compact() takes a few milliseconds.
  const clock = new ManualClock()
  clock.set(Date.now())
  let isTicking = true
  const ticking = setInterval(() => isTicking && skip(clock, 4000), 1)
  onTestFinished(() => clearInterval(ticking))
  const wal = await openLog(fileSystem, { ...common, clock, ...options })
  onTestFinished(() => wal.close())
  async function follow() {
    const follower = await followWal('/log', common)
    onTestFinished(() => follower.close())
    await follower.catchUp()
    return follower
  }
  async function once(book: Book) {
    await using follower = await follow()
    await book(follower)
  }
  async function buyAndLeave() {
    await wal.append(500, { key: 'grace' })
    await wal.deleteKey('grace', 0)
  }
  /** Only the polls of compact() move the clock, so `durationMs` is the time that it has chosen to wait. */
  async function timedCompact(onPoll?: (waitedMs: number) => unknown) {
    const setTimer = clock.setTimer.bind(clock)
    let waitedMs = 0
    using _ = vi.spyOn(clock, 'setTimer').mockImplementation((callback, delayMs) => {
      if (delayMs === POLL_MS) {
        waitedMs += delayMs
        void Promise.resolve(onPoll?.(waitedMs)).then(() => skip(clock, delayMs))
      }
      return setTimer(callback, delayMs)
    })
    isTicking = false
    const report = await wal.compact()
    isTicking = true
    return report
  }
  const marks = () => fileSystem.listSync('/log/consumers').filter(name => name.startsWith('@reader'))
  await wal.append(100, { key: 'ada' })
  return { fileSystem, clock, wal, follow, once, buyAndLeave, timedCompact, marks }
}

/** Fires the timers, but leaves the time of day, at which a hold ends. */
function skip(clock: ManualClock, ms: number): void {
  clock.set(-ms)
  clock.advance(ms)
}

function withConsumer(booked: number[] = []): Book {
  return follower => {
    const consumer = follower.consumer('books', { directory: '/books' })
    const running = consumer.run(entries => void booked.push(...entries.map(({ data }) => data)))
    return Promise.race([running, consumer.waitForCaughtUp()])
  }
}

function withProjection(booked: number[] = []): Book {
  let position: string | null = null
  return follower => {
    const running = project(follower, 'books', {
      directory: '/books',
      readPosition: () => position,
      apply(entries) {
        if (entries.previousPosition !== position) return false
        booked.push(...entries.map(({ data }) => data))
        position = entries.position
        return true
      },
    })
    return Promise.race([running, until(() => follower.consumers()[0]?.checkpointIndex === follower.lastIndex)])
  }
}

describe.each([
  { kind: 'consumer', create: withConsumer },
  { kind: 'projection', create: withProjection },
])("a follower's $kind", ({ create }) => {
  test('delays compact() until it has read the deleted entries', async () => {
    const { wal, once, buyAndLeave } = await setUp()
    const booked: number[] = []
    const book = create(booked)
    await once(book)
    await buyAndLeave()
    expect(await wal.compact()).toMatchObject(HELD)
    await once(book)
    expect(booked).toEqual([100, 500, 0])
    expect(await wal.compact()).toMatchObject(ERASED)
  })

  test('gets no entry before its hold is stored', async () => {
    const { fileSystem, once } = await setUp()
    const booked: number[] = []
    let bookedWithoutHold: number[] | undefined
    fileSystem.slow = ({ kind, path }) => {
      if (kind !== 'create' || !path.includes('@reader') || bookedWithoutHold !== undefined) return undefined
      return sleep(100).then(() => {
        bookedWithoutHold = [...booked]
      })
    }
    await once(create(booked))
    expect([bookedWithoutHold, booked]).toEqual([[], [100]])
  })

  test('holds nothing against other deletions, even if it is listed', async () => {
    const { wal, once } = await setUp({ retention: { maxBytes: 1 << 20, holdForConsumers: ['books'] } })
    await once(create())
    await wal.append(5)
    await wal.truncateBefore(3, { keepHeld: true })
    expect(wal.firstIndex).toBe(1) // The name belongs to the writer's consumer.
    await wal.consumer('books').seek('end')
    await wal.truncateBefore(3)
    expect(wal.firstIndex).toBe(3)
  })
})

test('a projection delays compact() before its first chunk is applied', async () => {
  const { wal, follow, buyAndLeave, marks } = await setUp()
  const database = deferred<null>()
  onTestFinished(() => database.resolve(null))
  const follower = await follow()
  const signal = new AbortController()
  const view = { directory: '/books', readPosition: () => database.promise, apply: () => true, signal: signal.signal }
  const running = project(follower, 'books', view)
  await until(() => marks().length > 0)
  await buyAndLeave()
  expect(await wal.compact()).toMatchObject(HELD)
  signal.abort()
  database.resolve(null)
  await Promise.allSettled([running])
})

describe('the wait of compact()', () => {
  const LONGEST_WAIT_MS = 12_000

  test("ends early if the caller is a follower's handler", async () => {
    const { follow, buyAndLeave, timedCompact } = await setUp()
    await buyAndLeave()
    const compacted = deferred<CompactReport>()
    const consumer = (await follow()).consumer('books', { directory: '/books' })
    const running = consumer.run(async () => compacted.resolve(await timedCompact()))
    const report = await compacted.promise
    await consumer.stop()
    await running
    expect(report).toMatchObject(HELD)
    expect(report.durationMs).toBeLessThan(LONGEST_WAIT_MS / 3)
  })

  test("goes on while a follower's consumer advances", async () => {
    const { follow, buyAndLeave, timedCompact } = await setUp()
    async function moveTo(index: number) {
      await using consumer = follower.consumer('books', { directory: '/books' })
      await consumer.seek(index)
    }
    await buyAndLeave()
    const follower = await follow()
    await moveTo(1)
    const report = await timedCompact(ms => ms % 2000 === 0 && moveTo(1 + ms / 2000))
    expect(report).toMatchObject({ ...ERASED, durationMs: 6000 })
  })

  test('outlasts the save interval of a view while another process saves in its directory', async () => {
    const { fileSystem, follow, buyAndLeave, timedCompact, marks } = await setUp()
    const view = { directory: '/views', initial: () => 0, evolve: () => 0, onDelete: () => 0 }
    await firstValueFrom(scanLog(await follow(), 'books', view))
    const saver = fileSystem.listSync('/log/consumers').find(name => name.startsWith('@view'))!
    await buyAndLeave()
    // The process that saves has passed the deletion, and the other one has not.
    const standby = saver.replace(/^@view.books.\w+/, '@reader.books.0123abcd')
    await (await fileSystem.open(`/log/consumers/${standby}`, 'create')).close()
    await firstValueFrom(scanLog(await follow(), 'books', view))
    expect(marks()).toEqual([standby])
    expect(await timedCompact()).toMatchObject({ ...HELD, durationMs: LONGEST_WAIT_MS })
  })
})

type Site = Awaited<ReturnType<typeof setUp>>
test.each<[string, (site: Site) => unknown]>([
  ['an hour', ({ clock }) => clock.set(2 * HOUR_MS)],
  ["the writer's deleteConsumer()", ({ wal, marks }) => wal.deleteConsumer(/books\.\w+/.exec(marks()[0]!)![0])],
])('the hold ends after %s', async (_, end) => {
  const site = await setUp()
  await site.once(withConsumer())
  await site.buyAndLeave()
  await end(site)
  expect(await site.wal.compact()).toMatchObject(ERASED)
})

test("holdForConsumers: false also turns off the hold of a follower's consumer", async () => {
  const { wal, once, buyAndLeave } = await setUp({ retention: { maxBytes: 1 << 20, holdForConsumers: false } })
  await once(withConsumer())
  await buyAndLeave()
  expect(await wal.compact()).toMatchObject(ERASED)
})

test('the hold is renewed only while the consumer runs', async () => {
  const { follow, marks } = await setUp()
  const { setTimer } = systemClock
  const renewals = new Set<() => void>()
  // The files of this tier share a process, so a timer that another one has left can be set again meanwhile.
  const thisTest = new AsyncLocalStorage<true>()
  using _ = vi.spyOn(systemClock, 'setTimer').mockImplementation((callback, delayMs, options) => {
    if (delayMs !== 60_000 || !thisTest.getStore()) return setTimer(callback, delayMs, options)
    renewals.add(callback)
    return () => renewals.delete(callback)
  })
  const consumer = (await follow()).consumer('books', { directory: '/books' })
  const running = thisTest.run(true, () => consumer.run(() => undefined))
  await until(() => marks().length === 1 && marks()[0]!.includes('.1.1.'))

  const later = Date.now() + 2 * HOUR_MS
  using _now = vi.spyOn(Date, 'now').mockReturnValue(later)
  // The consumer's stall timer has the same delay, and nobody cancels a timer that has fired.
  const due = [...renewals]
  renewals.clear()
  for (const callback of due) thisTest.run(true, callback)
  await until(() => marks().every(mark => Number(mark.split('.').at(-1)) > later))
  await thisTest.run(true, () => consumer.stop())
  await running
  expect([marks().length, renewals.size]).toEqual([1, 0])
})

test('the hold of a stopped consumer reaches its checkpoint without a timer or close()', async () => {
  const { wal, follow, marks } = await setUp()
  const { setTimer } = systemClock
  using _ = vi
    .spyOn(systemClock, 'setTimer')
    .mockImplementation((callback, delayMs, options) =>
      setTimer(callback, delayMs >= 1000 ? Infinity : delayMs, options),
    )
  const follower = await follow()
  const consumer = follower.consumer('books', { directory: '/books' })
  const running = consumer.run(() => undefined)
  await until(() => marks().length > 0)
  await wal.append(5)
  await follower.catchUp()
  await consumer.waitForCaughtUp()
  await consumer.stop()
  await running
  await until(() => marks().length === 1 && marks()[0]!.includes('.1.2.'))
})

test('a consumer reads on if it cannot write its mark', async () => {
  const { fileSystem, once, marks } = await setUp()
  const filter = ({ kind, path }: { kind: string; path: string }) => kind === 'create' && path.includes('@reader')
  fileSystem.failNth(1, { error: 'EACCES', sticky: true, filter })
  const booked: number[] = []
  await once(withConsumer(booked))
  expect([booked, marks()]).toEqual([[100], []])
})

test('a consumer does not write into a backup', async () => {
  const { fileSystem, wal } = await setUp()
  await wal.consumer('mailer').seek('end')
  await wal.backup('/backup')
  const follower = await followWal('/backup', { encoding: json<number>(), fileSystem })
  await withConsumer()(follower)
  await follower.close()
  expect(fileSystem.listSync('/backup/consumers')).toEqual(['mailer'])
})

test('a consumer that has started on a restored log holds it after the first append', async () => {
  const { fileSystem, wal } = await setUp()
  await wal.backup('/restored')
  const options = { encoding: json<number>(), fileSystem, logger: fakeLogger().logger }
  await using restored = await openWal('/restored', options)
  await using follower = await followWal('/restored', options)
  const consumer = follower.consumer('books', { directory: '/books' })
  // The consumer stores no checkpoint, so nothing else makes it write its mark.
  await consumer.chunks().next()
  await restored.append(5)
  await until(() => fileSystem.listSync('/restored/consumers').some(name => name.startsWith('@reader.books')))
  expect(follower.lastIndex).toBe(2)
})
