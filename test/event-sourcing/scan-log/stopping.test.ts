import { firstValueFrom, lastValueFrom } from 'rxjs'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { WalBase } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, json, openWal, type WalOptions } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { extendLastSaveLimits } from '../../helpers/last-save.js'
import { turns, walError } from '../../helpers/waiting.js'

const { logger } = fakeLogger()
const { setTimer } = systemClock
beforeEach(() => void extendLastSaveLimits())
afterEach(() => vi.restoreAllMocks())

/** Each entry adds `step`, so a later release with another step shows which entries it has applied again. */
function scan(wal: WalBase<string>, step: number, options = {}) {
  const evolve = (state: { sum: number }) => Object.assign(state, { sum: state.sum + step })
  return scanLog(wal, 'sum', { initial: () => ({ sum: 0 }), evolve, saveIntervalMs: 3_600_000, ...options })
}
async function start(fileSystem: SimulatedFileSystem, step: number, options: WalOptions = {}) {
  const wal = await openWal('/log', { logger, ...options, encoding: json<string>(), fileSystem })
  const view = scan(wal, step)
  const running = view.subscribe()
  return { wal, view, running, state: await firstValueFrom(view) }
}
async function sumInNextRelease(fileSystem: SimulatedFileSystem): Promise<number> {
  const { wal, state } = await start(fileSystem, 1000)
  await wal.close()
  return state.sum
}

const unsaved = (code: string) =>
  expect.objectContaining({
    message: expect.stringContaining('view stopped without saving'),
    error: expect.objectContaining({ code }),
  })

/** Makes each wait of close() last that many turns of the event loop. */
function limitWaitsTo(count: number): void {
  const stub = vi.mocked(systemClock.setTimer).mockClear()
  stub.mockImplementation((callback, delayMs, options) => {
    if (!options?.keepAlive || delayMs === Infinity) return setTimer(callback, delayMs, options)
    let isCancelled = false
    void turns(count).then(() => isCancelled || callback())
    return () => (isCancelled = true)
  })
}

/** Starts a view that yields after every other entry, and lets it apply 5 of 200. */
async function startSlowView(batchSize: number) {
  const disk = new SimulatedFileSystem()
  const { logger, lines } = fakeLogger()
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: disk })
  const applied = { count: 0 }
  vi.spyOn(systemClock, 'monotonic').mockImplementation(() => 10 * applied.count)
  const evolve = (state: { sum: number }) => {
    applied.count++
    return Object.assign(state, { sum: state.sum + 1 })
  }
  const view = scan(wal, 1, { evolve })
  const running = view.subscribe()
  const state = await firstValueFrom(view)
  await Promise.all(Array.from({ length: 200 / batchSize }, () => wal.appendBatch(Array(batchSize).fill('a'))))
  while (applied.count < 5) await turns(1)
  const warnings = () => lines.filter(({ level }) => level === 'warn')
  return { disk, wal, view, running, state, applied, warnings }
}

/** The sum after a deploy, if the first release has saved that many of the 200 entries. */
const sumAfterSaving = (count: number) => count + 1000 * (200 - count)

test('saves at close(), with the appends that are pending, and moves its hold', async () => {
  const disk = new SimulatedFileSystem()
  const { wal } = await start(disk, 1)
  await Promise.all([wal.append('a'), wal.append('b'), wal.close()])
  expect(wal.consumers()).toMatchObject([{ checkpointIndex: 2 }])
  expect(await sumInNextRelease(disk.crashImage({ seed: 1 }))).toBe(2)
})

test('saves the state that it had when its last subscriber left', async () => {
  const disk = new SimulatedFileSystem()
  const { wal, view, running, state } = await start(disk, 1)
  await wal.append('a').then(() => firstValueFrom(view))
  running.unsubscribe()
  state.sum = -1
  await wal.close()
  expect(await sumInNextRelease(disk)).toBe(1)
})

test('saves that state also if an earlier save is in progress', async () => {
  const disk = new SimulatedFileSystem()
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: disk })
  const view = scan(wal, 1, { saveIntervalMs: 1 })
  const running = view.subscribe()
  await firstValueFrom(view)
  const [reached, gate] = [deferred<void>(), deferred<void>()]
  disk.slow = (...call) => {
    if (!JSON.stringify(call).includes('snapshots')) return undefined
    reached.resolve()
    return gate.promise
  }
  await Promise.all([wal.append('a'), reached.promise])
  const state = await wal.append('b').then(() => firstValueFrom(view))
  running.unsubscribe()
  state.sum = -1
  gate.resolve()
  await wal.close()
  expect(await sumInNextRelease(disk)).toBe(2)
})

test('applies the entries that were not committed yet when its last subscriber left', async () => {
  const disk = new SimulatedFileSystem()
  const { wal, running } = await start(disk, 1)
  const pending = [wal.append('a'), wal.append('b')]
  running.unsubscribe()
  await Promise.all([...pending, wal.close()])
  expect(await sumInNextRelease(disk)).toBe(2)
})

test('answers a later query while such an entry waits for its commit', async () => {
  const disk = new SimulatedFileSystem()
  const { wal, view, running } = await start(disk, 1, { inlineIo: false })
  const gate = deferred<void>()
  disk.slow = ({ path }) => (path.endsWith('.wal') ? gate.promise : undefined)
  const appended = wal.append('a')
  running.unsubscribe()
  expect(await firstValueFrom(view)).toEqual({ sum: 0 })
  expect(wal.committedIndex).toBe(0)
  gate.resolve()
  await Promise.all([appended, wal.close()])
})

test('stores the checkpoints of consumers while close() waits for a slow save, and lets them run', async () => {
  const disk = new SimulatedFileSystem()
  const { wal } = await start(disk, 1)
  const gate = deferred<void>()
  disk.slow = ({ path }) => (path.startsWith('/log/snapshots') ? gate.promise : undefined)
  const onEnd = vi.fn()
  const mailer = wal.consumer('mailer', { checkpointIntervalMs: 3_600_000 })
  const running = mailer.run(() => {}).then(onEnd)

  await using follower = await followWal('/log', { encoding: json<string>(), fileSystem: disk })
  const storedIndex = () => follower.consumers().find(({ name }) => name === 'mailer')?.checkpointIndex
  // The first checkpoint is written at once, so the others must be processed after it.
  await wal.append('a')
  await expect.poll(storedIndex).toBe(1)
  for (const data of 'bc') await mailer.waitForProcessed(await wal.append(data))
  expect(storedIndex()).toBe(1)
  const closed = wal.close()
  await expect.poll(storedIndex, { timeout: 10_000 }).toBe(3)
  expect(onEnd).not.toHaveBeenCalled()
  gate.resolve()
  await Promise.all([closed, running])
})

test('writes no snapshot at close() if nothing has changed', async () => {
  const disk = new SimulatedFileSystem()
  const { wal, view } = await start(disk, 1)
  const files = disk.listSync('/log/snapshots/sum')
  await wal.close()
  expect(disk.listSync('/log/snapshots/sum')).toEqual(files)
  await expect(lastValueFrom(view)).rejects.toMatchObject({ name: 'EmptyError' })
})

test.each([false, true])('saves on a follower without calling moveHold, after an unsubscribe: %s', async leaves => {
  const disk = new SimulatedFileSystem()
  const { wal } = await start(disk, 1)
  const { logger, lines } = fakeLogger()
  const follow = () => followWal('/log', { encoding: json<string>(), fileSystem: disk, logger })
  const moveHold = vi.fn(async () => {})
  const follower = await follow()
  const view = scan(follower, 1, { directory: '/views', moveHold })
  const running = view.subscribe()
  await firstValueFrom(view)
  await wal.append('a').then(() => follower.catchUp())
  await firstValueFrom(view)
  if (leaves) running.unsubscribe()
  await follower.close()
  expect(moveHold).toHaveBeenCalledOnce()

  const next = await follow()
  expect(await firstValueFrom(scan(next, 1000, { directory: '/views', moveHold }))).toEqual({ sum: 1 })
  expect(moveHold).toHaveBeenLastCalledWith(await wal.entryId(1))
  expect(lines.filter(({ level }) => level === 'warn')).toEqual([])
  await Promise.all([next.close(), wal.close()])
})

test('closes a follower whose moveHold hangs, and warns', async () => {
  const disk = new SimulatedFileSystem()
  const { wal } = await start(disk, 1)
  const { logger, lines } = fakeLogger()
  const follower = await followWal('/log', { encoding: json<string>(), fileSystem: disk, logger })
  const moveHold = vi.fn(() => new Promise<void>(() => {})).mockResolvedValueOnce()
  const view = scan(follower, 1, { directory: '/views', moveHold, saveIntervalMs: 1 })
  view.subscribe()
  await firstValueFrom(view)
  await wal.append('a')
  while (moveHold.mock.calls.length < 2) await turns(1)
  limitWaitsTo(1)
  await follower.close()
  expect(lines).toContainEqual(unsaved('WAL_TIMEOUT'))
  await wal.close()
})

test('closes on a full disk, and warns that it has not saved', async () => {
  const [disk, warn] = [new SimulatedFileSystem(), vi.fn()]
  const { wal, view } = await start(disk, 1, { logger: { ...logger, warn } })
  await wal.append('a').then(() => firstValueFrom(view))
  disk.capacityBytes = 0
  await wal.close()
  expect(warn).toHaveBeenCalledWith(
    expect.objectContaining({ view: 'sum' }),
    expect.stringContaining('view stopped without saving'),
  )
  disk.capacityBytes = Infinity
  expect(await sumInNextRelease(disk)).toBe(1000)
})

test('makes room for pending appends that fill the log during close()', async () => {
  const disk = new SimulatedFileSystem()
  const { wal } = await start(disk, 1, { retention: { maxBytes: 256 * 1024, holdForConsumers: ['sum'] } })
  const appends = Array.from({ length: 600 }, () => wal.append('x'.repeat(1000)))
  await Promise.all([...appends, wal.close()])
  expect(await sumInNextRelease(disk)).toBe(600)
})

test('is exact after a power loss at any step of close(), and writes nothing afterward', async () => {
  const disk = new SimulatedFileSystem()
  const { wal } = await start(disk, 1000)
  await wal.appendBatch(['a', 'b'])
  const images: SimulatedFileSystem[] = []
  disk.slow = () => void images.push(disk.crashImage({ seed: images.length }))
  await wal.close()
  const { length } = images
  await turns(100)
  expect(images).toHaveLength(length)
  for (const image of images) expect(await sumInNextRelease(image)).toBe(2000)
})

test('answers the callers whose appends close() commits', async () => {
  const { wal, view } = await start(new SimulatedFileSystem(), 1)
  const answer = wal.append('a').then(() => firstValueFrom(view))
  await wal.close()
  expect(await answer).toEqual({ sum: 1 })
})

test('fails a query with WAL_CLOSED during close() if the view is not running', async () => {
  const { wal, view, running } = await start(new SimulatedFileSystem(), 1)
  const answer = walError(
    wal.append('a').then(() => firstValueFrom(view)),
    'WAL_CLOSED',
  )
  running.unsubscribe()
  await Promise.all([wal.close(), answer])
})

test.each([1, 50])('applies the committed batches of %i to a copy after its last subscriber has left', async size => {
  const { disk, wal, running, state, applied, warnings } = await startSlowView(size)
  limitWaitsTo(1000)
  running.unsubscribe()
  state.sum = -1
  await wal.close()
  expect([applied.count, state.sum, warnings()]).toEqual([200, -1, []])
  expect(await sumInNextRelease(disk)).toBe(200)
})

test('saves nothing if truncateAfter() removes the batch that it is completing', async () => {
  const { disk, wal, running } = await startSlowView(200)
  running.unsubscribe()
  await wal.truncateAfter(0)
  await wal.appendBatch(Array(200).fill('b'))
  await turns(300)
  await wal.close()
  expect(await sumInNextRelease(disk)).toBe(sumAfterSaving(0))
})

test('gives up a batch that takes too long for close(), and warns', async () => {
  const { disk, wal, running, applied, warnings } = await startSlowView(200)
  limitWaitsTo(2)
  running.unsubscribe()
  await wal.close()
  const { count } = applied
  await turns(10)
  expect([count < 200, applied.count, warnings()]).toEqual([true, count, [unsaved('WAL_TIMEOUT')]])
  expect(await sumInNextRelease(disk)).toBe(sumAfterSaving(0))
})

test('saves a part of a backlog that takes too long for close(), and warns', async () => {
  const { disk, wal, running, warnings } = await startSlowView(10)
  limitWaitsTo(10)
  await wal.close()
  const savedCount = wal.consumers()[0]!.checkpointIndex
  expect([savedCount > 0, savedCount < 200, savedCount % 10]).toEqual([true, true, 0])
  expect(warnings()).toEqual([unsaved('WAL_TIMEOUT')])
  running.unsubscribe()
  expect(await sumInNextRelease(disk)).toBe(sumAfterSaving(savedCount))
})

test('waits at close() for a slow view that has a query to answer', async () => {
  const { disk, wal, view, warnings } = await startSlowView(1)
  limitWaitsTo(50)
  const answer = firstValueFrom(view)
  await wal.close()
  expect([await answer, warnings()]).toEqual([{ sum: 200 }, []])
  expect(await sumInNextRelease(disk)).toBe(200)
})

test('does not let a query delay close() without a limit', async () => {
  const { wal, view, running, applied, warnings } = await startSlowView(1)
  limitWaitsTo(2)
  const query = view.subscribe()
  await wal.close()
  expect([applied.count < 200, warnings()]).toEqual([true, [unsaved('WAL_TIMEOUT')]])
  query.unsubscribe()
  running.unsubscribe()
})

test('does not take the subscriber of a starting view for a query', async () => {
  const disk = new SimulatedFileSystem()
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: disk })
  const [reached, gate] = [deferred<void>(), deferred<void>()]
  disk.slow = (...call) => {
    if (!JSON.stringify(call).includes('snapshots')) return undefined
    reached.resolve()
    return gate.promise
  }
  scan(wal, 1).subscribe({ error() {} })
  await reached.promise
  limitWaitsTo(1)
  await wal.close()
  gate.resolve()
  // One wait each for the catching up and for the end of the batch.
  expect(vi.mocked(systemClock.setTimer).mock.calls.filter(([, delayMs]) => delayMs === 1000)).toHaveLength(2)
})

test('fails a view that has not started only once close() has ended', async () => {
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: new SimulatedFileSystem() })
  const status = firstValueFrom(scan(wal, 1)).catch(() => wal.status)
  await Promise.resolve()
  await wal.close()
  expect(await status).toBe('closed')
})

test('reads a backlog from the disk during close(), to answer a query', async () => {
  const disk = new SimulatedFileSystem()
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: disk })
  let now = 0
  vi.spyOn(systemClock, 'monotonic').mockImplementation(() => now)
  const evolve = ({ sum }: { sum: number }) => {
    now += 10
    return { sum: sum + 1 }
  }
  const view = scan(wal, 1, { evolve })
  view.subscribe({ error() {} })
  await firstValueFrom(view)
  for (let n = 0; n < 3; n++) await wal.appendBatch(Array(1000).fill('x'.repeat(4000)))
  const [answer] = await Promise.all([firstValueFrom(view), wal.close()])
  expect([answer.sum, await sumInNextRelease(disk)]).toEqual([3000, 3000])
})

test('warns if evolve fails during close(), and saves nothing of that state', async () => {
  const disk = new SimulatedFileSystem()
  const { logger, lines } = fakeLogger()
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: disk })
  const evolve = (state: { sum: number }) => {
    state.sum = -1
    throw Object.assign(new Error('No'), { code: 'EVOLVE' })
  }
  const view = scan(wal, 1, { evolve })
  view.subscribe({ error() {} })
  await firstValueFrom(view)
  await Promise.all([wal.append('a'), wal.close()])
  expect(lines).toContainEqual(unsaved('EVOLVE'))
  expect(await sumInNextRelease(disk)).toBe(1000)
})

test('a query rejects if the log has failed before the view applied its acknowledged entries', async () => {
  const disk = new SimulatedFileSystem()
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: disk, sync: 'never' })
  let applied = 0
  vi.spyOn(systemClock, 'monotonic').mockImplementation(() => 10 * applied) // The view yields after every other entry.
  const view = scan(wal, 1, { evolve: () => ({ sum: ++applied }) })
  view.subscribe({ error: () => {} })
  await firstValueFrom(view)
  await wal.appendBatch(Array(2000).fill('a'))
  while (applied === 0) await turns(1)

  await wal.append('a')
  const before = firstValueFrom(view).catch(error => error)
  disk.failNth(1, { filter: ({ kind, path }) => kind === 'sync' && path.endsWith('.wal') })
  await expect(wal.sync()).rejects.toMatchObject({ code: 'WAL_FAILED' })
  expect(applied).toBeLessThan(2000)
  const after = firstValueFrom(view).catch(error => error)

  expect(await Promise.all([before, after])).toMatchObject([{ code: 'WAL_FAILED' }, { code: 'WAL_FAILED' }])
  await wal.close()
})

test('a view that has not begun to load fails only after close() has stored the pending appends', async () => {
  const wal = await openWal('/log', { logger, encoding: json<string>(), fileSystem: new SimulatedFileSystem() })
  const failure = firstValueFrom(scan(wal, 1)).catch(({ code }) => [code, wal.status])
  const appended = wal.append('a')
  await wal.close()
  expect(await appended).toBe(1)
  expect(await failure).toEqual(['WAL_CLOSED', 'closed'])
})
