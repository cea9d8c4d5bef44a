import { firstValueFrom } from 'rxjs'
import { expect, onTestFinished, test, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { isDeletion, json, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { filesWith, stopAt } from './fixture.js'

/** The log's clock stands still, so a call that waited for a view's interval would never end. */
async function setUp() {
  const fs = new SimulatedFileSystem()
  const { logger, lines } = fakeLogger()
  const wal = await openLog(fs, { encoding: json<string>(), clock: new ManualClock(), logger })
  onTestFinished(() => wal.close())
  await wal.append('SECRET', { key: 'person' })
  return { fs, wal, errors: () => lines.filter(({ level }) => level === 'error') }
}

function valuesByKey(wal: Wal<string>) {
  return scanLog(wal, 'values', {
    initial: () => new Map<string | undefined, string>(),
    evolve: (values, value, { key }) => values.set(key, value),
    onDelete: (values, key) => new Map([...values].filter(([other]) => other !== key)),
    saveIntervalMs: 3_600_000,
  })
}

/** Replaces the time that the wait for consumers measures. Each poll takes 100 ms of it, and then awaits `onPoll`. */
function controlPolls(onPoll: () => unknown = () => {}) {
  const time = { now: systemClock.monotonic() }
  const setTimer = systemClock.setTimer.bind(systemClock)
  const spies = [
    vi.spyOn(systemClock, 'monotonic').mockImplementation(() => time.now),
    vi.spyOn(systemClock, 'setTimer').mockImplementation((callback, delayMs, options) => {
      if (delayMs !== 10) return setTimer(callback, delayMs, options)
      time.now += 100
      void Promise.resolve(onPoll()).then(callback)
      return () => {}
    }),
  ]
  onTestFinished(() => {
    for (const spy of spies) spy.mockRestore()
  })
  return time
}

test('asks a running view to save, and erases the entry from the log and from its snapshots', async () => {
  const { fs, wal, errors } = await setUp()
  const view = valuesByKey(wal)
  view.subscribe()
  await firstValueFrom(view)
  const deletion = await wal.deleteKey('person', 'erased')

  expect(await wal.compact()).toMatchObject({ compactedIndex: deletion, erasedEntries: 1, heldBy: [] })
  expect([...(await filesWith(fs)), ...(await filesWith(fs, 'SECRET', `${directory}/snapshots/values`))]).toEqual([])
  expect(errors()).toEqual([])
})

test('waits for a view that is still starting', async () => {
  const { fs, wal } = await setUp()
  const view = valuesByKey(wal)
  await firstValueFrom(view)
  const deletion = await wal.deleteKey('person', 'erased')
  const load = stopAt(fs, ({ path }) => path.includes('/snapshots/'))
  view.subscribe()
  await load.reached

  const compacting = wal.compact()
  await turns(50)
  load.release()
  expect(await compacting).toMatchObject({ compactedIndex: deletion, heldBy: [] })
})

test('leaves a deletion that comes during the wait to the next call, and reports no error', async () => {
  const { fs, wal, errors } = await setUp()
  await wal.append('later', { key: 'other' })
  const view = valuesByKey(wal)
  view.subscribe()
  await firstValueFrom(view)
  const deletion = await wal.deleteKey('person', 'erased')
  await firstValueFrom(view)

  const save = stopAt(fs, ({ kind, path }) => kind === 'sync' && path.includes('/snapshots/'))
  const compacting = wal.compact()
  await save.reached
  await wal.deleteKey('other', 'erased')
  save.release()
  expect(await compacting).toMatchObject({ compactedIndex: deletion, erasedEntries: 1, heldBy: [] })
  expect(errors()).toEqual([])
})

test.each([
  { entries: 30, heldBy: [] },
  { entries: 300, heldBy: ["consumer 'mirror'"] },
])('waits at most 12 s for a consumer that needs 100 ms for each of $entries entries', async ({ entries, heldBy }) => {
  const { wal } = await setUp()
  await wal.appendBatch(Array(entries).fill('other'))
  const deletion = await wal.deleteKey('person', 'erased')
  let step = deferred<void>()
  controlPolls(() => {
    step.resolve()
    step = deferred()
    return turns(5)
  })
  const stop = new AbortController()
  const running = wal.consumer('mirror').run(() => step.promise, { chunkMaxEntries: 1, signal: stop.signal })

  const report = await wal.compact()
  stop.abort()
  step.resolve()
  await Promise.allSettled([running])
  expect(report.heldBy).toEqual(heldBy)
  expect(report.compactedIndex >= deletion).toBe(heldBy.length === 0)
})

test.each([
  { calls: 1, limitMs: 1100 },
  { calls: 50, limitMs: 12_100 },
])('gives up on a consumer whose handler makes the $calls calls', async ({ calls, limitMs }) => {
  const { wal } = await setUp()
  await wal.deleteKey('person', 'erased')
  const time = controlPolls()
  const startedAt = time.now
  const reports = deferred<{ heldBy: string[] }[]>()
  void wal.consumer('mirror').run(async entries => {
    if (entries.some(isDeletion)) reports.resolve(await Promise.all(Array.from({ length: calls }, () => wal.compact())))
  })

  expect((await reports.promise).map(({ heldBy }) => heldBy)).toEqual(Array(calls).fill(["consumer 'mirror'"]))
  expect(time.now - startedAt).toBeLessThanOrEqual(limitMs)
})

test('ends the wait when the log closes', async () => {
  const { fs, wal } = await setUp()
  const view = valuesByKey(wal)
  view.subscribe()
  await firstValueFrom(view)
  await wal.deleteKey('person', 'erased')
  const save = stopAt(fs, ({ kind, path }) => kind === 'sync' && path.includes('/snapshots/'))
  const compacting = expect(wal.compact()).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  await save.reached

  const closing = wal.close()
  save.release()
  await Promise.all([compacting, closing])
})
