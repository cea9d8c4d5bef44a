// What a view does and reports when the disk is full, when an entry stops it, and when its log closes.
import { constants } from 'node:os'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom, retry } from 'rxjs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { inspectWal } from '../../../src/extensions/admin/inspect.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, json, openWal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { systemClock } from '../../../src/util/clock.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger, freshDefaultLogger } from '../../helpers/fake-logger.js'
import { rejection, turns, until, walError } from '../../helpers/waiting.js'

const COUNTING = { initial: () => 0, evolve: (count: number) => count + 1 }
const BOUNDED = { retention: { maxBytes: 256 * 1024, holdForConsumers: ['count'] } }

async function setUp(logOptions = {}) {
  const fileSystem = new SimulatedFileSystem()
  const rename = vi.spyOn(fileSystem, 'rename') // A writer binds the method when it opens.
  const { logger, lines } = fakeLogger()
  const options = { encoding: json(), fileSystem, logger }
  const wal = await openWal('/log', { ...options, ...logOptions })
  onTestFinished(async () => {
    vi.restoreAllMocks()
    await wal.close()
  })
  const warnings = () => lines.filter(({ level }) => level === 'warn' || level === 'error')
  return { wal, fileSystem, rename, warnings, follow: () => followWal('/log', options) }
}

describe('on a full disk', () => {
  test.each(['ENOSPC', 'EDQUOT'] as const)('a save that gets %s warns, leaves no file, and is repeated', async code => {
    const { wal, fileSystem, rename, warnings } = await setUp(BOUNDED)
    const view = scanLog(wal, 'count', COUNTING)
    await firstValueFrom(view)
    const files = fileSystem.listSync('/log/snapshots/count')
    await wal.append(1)

    rename.mockRejectedValue(Object.assign(new Error(code), { code, errno: -constants.errno[code] }))
    expect(await firstValueFrom(view)).toBe(1)
    expect(warnings()).toMatchObject([{ message: 'no space or file descriptor left, snapshot postponed' }])
    expect(fileSystem.listSync('/log/snapshots/count')).toEqual(files)
    expect(wal.consumers()).toMatchObject([{ checkpointIndex: 0 }])

    rename.mockReset()
    await firstValueFrom(view)
    expect(wal.consumers()).toMatchObject([{ checkpointIndex: 1 }])
  })

  test('a view of a follower starts only with both a snapshot and moveHold', async () => {
    const { wal, fileSystem, follow } = await setUp()
    async function query(name: string, options = {}) {
      await using follower = await follow()
      await follower.catchUp()
      return await firstValueFrom(scanLog(follower, name, { ...COUNTING, directory: '/views', ...options }))
    }
    await query('count')
    await wal.append(1)
    await wal.close()
    fileSystem.capacityBytes = 0

    const moveHold = vi.fn(async () => {})
    expect(await query('count', { moveHold })).toBe(1)
    await walError(query('count'), 'WAL_NO_SPACE')
    await walError(query('new', { moveHold }), 'WAL_NO_SPACE')
    expect(moveHold).not.toHaveBeenCalled()
  })
})

describe('close()', () => {
  test.each(['writer', 'follower'])('of a %s waits for a save that has started', async role => {
    const { wal, fileSystem, rename, follow } = await setUp()
    const log = role === 'writer' ? wal : await follow()
    const disk = deferred<void>()
    rename.mockImplementation(async (from, to) => {
      if (to.includes('/count/')) await disk.promise
      return SimulatedFileSystem.prototype.rename.call(fileSystem, from, to)
    })
    const running = scanLog(log, 'count', { ...COUNTING, directory: log === wal ? undefined : '/views' }).subscribe()
    await until(() => rename.mock.calls.some(([, to]) => to.includes('/count/')))
    running.unsubscribe()

    const closing = log.close().then(() => 'closed')
    const outcome = await Promise.race([closing, turns(200).then(() => 'waiting')])
    disk.resolve()
    await closing
    expect(outcome).toBe('waiting')
  })
})

describe('a failure', () => {
  function refuseBad(data: unknown): number {
    if (data === 'bad') throw new Error('unknown shape')
    return 0
  }
  const picky = { initial: () => 0, evolve: (_: number, data: unknown) => refuseBad(data) }

  test.each([
    ['evolve', json()],
    ['upcast', json({ upcast: refuseBad })],
  ])('of %s is logged once, with the view and the index', async (_, encoding) => {
    const { wal, warnings } = await setUp({ encoding })
    await wal.appendBatch(['good', 'bad', 'good'])
    await rejection(firstValueFrom(scanLog(wal, 'picky', picky).pipe(retry(3))))
    expect(warnings()).toMatchObject([{ message: 'view failed', view: 'picky', index: 2 }])
  })

  test('of a new view is stored before its subscriber gets it, and cleared once the view runs', async () => {
    const { wal, fileSystem } = await setUp()
    const stored = async () => (await inspectWal('/log', { fileSystem })).consumers
    await wal.appendBatch(['good', 'bad'])
    const evolve = vi.fn(picky.evolve)
    const view = scanLog(wal, 'picky', { ...picky, evolve })
    await rejection(firstValueFrom(view))
    expect(await stored()).toMatchObject([{ state: 'stopped', checkpointIndex: 0, failedIndex: 2 }])

    evolve.mockImplementation(COUNTING.evolve)
    expect(await firstValueFrom(view)).toBe(2)
    await wal.close()
    expect(await stored()).toMatchObject([{ state: 'idle', checkpointIndex: 2 }])
  })

  test("of a new view with from: 'start' does not make the view look lost", async () => {
    const { wal } = await setUp()
    await wal.appendBatch(['good', 'bad'])
    await wal.truncateBefore(2)
    const evolve = vi.fn(picky.evolve)
    const view = scanLog(wal, 'picky', { ...picky, evolve, from: 'start' })
    await rejection(firstValueFrom(view))
    evolve.mockImplementation(COUNTING.evolve)
    expect(await firstValueFrom(view)).toBe(1)
  })

  test('of a second view is printed too, and not counted as a repeat', async () => {
    const { wal } = await setUp({ logger: freshDefaultLogger() })
    const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    await wal.append('bad')
    for (const name of ['daily', 'weekly']) await rejection(firstValueFrom(scanLog(wal, name, picky)))
    expect(emitWarning.mock.calls.join()).toMatch(/daily.*weekly/)
  })

  test('reaches the subscriber even if process.emitWarning() throws', async () => {
    const { wal } = await setUp({ logger: undefined })
    vi.spyOn(process, 'emitWarning').mockImplementation(() => {
      throw new Error('no warnings allowed')
    })
    await wal.append('bad')
    await expect(firstValueFrom(scanLog(wal, 'picky', picky))).rejects.toThrow('unknown shape')
  })
})

test.each([
  { delayMs: 0, warns: false },
  { delayMs: 600_000, warns: true },
])('a first import that waits $delayMs ms for its listed view warns: $warns', async ({ delayMs, warns }) => {
  const start = systemClock.monotonic()
  const clock = vi.spyOn(systemClock, 'monotonic').mockReturnValue(start)
  const { wal, warnings } = await setUp(BOUNDED)
  const view = scanLog(wal, 'count', COUNTING)
  const nextPause = () => new Promise(resolve => wal.once('pause', resolve))
  const importing = pipeline(Array(600).fill('x'.repeat(1000)), wal.writable())
  await nextPause()
  clock.mockReturnValue(start + delayMs)
  await nextPause()

  const running = view.subscribe()
  await importing
  expect(await firstValueFrom(view)).toBe(600)
  running.unsubscribe()
  expect(warnings().length > 0).toBe(warns)
})
