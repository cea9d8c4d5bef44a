// A burst of connections can take every file descriptor. What runs in the background must outlast that.
import { firstValueFrom } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { WalError } from '../../src/common/errors.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { scanLog } from '../../src/rxjs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns, until } from '../helpers/waiting.js'

const track = closeAfterEach(() => undefined)

describe.each(['EMFILE', 'ENFILE'] as const)('during %s', error => {
  function takeDescriptors(fs: SimulatedFileSystem, below = '/') {
    const kinds = ['open', 'create', 'list']
    fs.failNth(1, { error, sticky: true, filter: ({ kind, path }) => kinds.includes(kind) && path.startsWith(below) })
  }

  test('a view answers, and saves afterward', async () => {
    const fs = new SimulatedFileSystem()
    const { logger, lines } = fakeLogger()
    const wal = track(await openLog(fs, { logger }))
    const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1, saveIntervalMs: 1 })
    const errors: unknown[] = []
    const running = view.subscribe({ error: error => errors.push(error) })
    await firstValueFrom(view)

    takeDescriptors(fs)
    await view.update(() => ['a'])
    await expect.poll(() => lines.map(({ message }) => message).join()).toContain('snapshot postponed')
    await view.update(() => ['b'])
    expect(await firstValueFrom(view)).toBe(2)

    fs.clearFaults()
    await expect.poll(() => wal.consumers()).toMatchObject([{ checkpointIndex: 2 }])
    expect(errors).toEqual([])
    running.unsubscribe()
  })

  describe('a view that starts', () => {
    const counting = { initial: () => 0, evolve: (count: number) => count + 1 }

    async function setUp() {
      const fs = new SimulatedFileSystem()
      const { logger, lines } = fakeLogger()
      const wal = track(await openLog(fs, { logger }))
      await wal.append('a')
      const untilWaiting = () =>
        expect
          .poll(() => lines.map(({ message }) => message))
          .toContainEqual(expect.stringContaining('view waits for a file descriptor'))
      return { fs, wal, untilWaiting }
    }

    test.each([
      ['its snapshots', '/log/snapshots'],
      ['its hold', '/log/consumers'],
      ['the new file of its hold', '/log/consumers/.'],
    ])('waits until it can open %s', async (_, below) => {
      const { fs, wal, untilWaiting } = await setUp()
      takeDescriptors(fs, below)
      const view = scanLog(wal, 'count', counting)
      const answers = Promise.all([view.update(() => ['b']), firstValueFrom(view)])
      await Promise.race([answers, untilWaiting()])
      fs.clearFaults()
      await answers
      expect(await firstValueFrom(view)).toBe(2)
    })

    test('is not taken for a lost view if scanLog() could not read its hold', async () => {
      const { fs, wal } = await setUp()
      await wal.append('b')
      await wal.truncateBefore(2)
      takeDescriptors(fs)
      const view = scanLog(wal, 'count', { ...counting, from: 'start' })
      fs.clearFaults()
      expect(await firstValueFrom(view)).toBe(1)
    })

    test('stops waiting at close()', async () => {
      const { fs, wal, untilWaiting } = await setUp()
      takeDescriptors(fs, '/log/snapshots')
      const outcome = firstValueFrom(scanLog(wal, 'count', counting)).catch(({ code }) => code)
      await untilWaiting()
      await wal.close()
      expect(await outcome).toBe('WAL_CLOSED')
    })
  })

  test('a run goes on without a checkpoint, and stores it afterward', async () => {
    const fs = new SimulatedFileSystem()
    const clock = new ManualClock()
    const wal = track(await openLog(fs, { clock, logger: fakeLogger().logger }))
    const consumer = wal.consumer('mailer')
    const received: string[] = []
    takeDescriptors(fs, '/log/consumers/.')
    const isStored = () => fs.listSync('/log/consumers').includes('mailer')
    const running = consumer.run(entries => void received.push(...entries.map(({ data }) => data)))
    running.catch(error => received.push(error.code))

    for (const data of 'abc') {
      await wal.append(data)
      clock.advance(1000)
      await turns(50)
    }
    expect(received).toEqual(['a', 'b', 'c'])
    expect(isStored()).toBe(false)

    fs.clearFaults()
    clock.advance(1000)
    await until(isStored)
    await consumer.stop()
    await running
  })

  test('a run waits for a dead-letter target', async () => {
    const wal = track(await openLog(undefined, { logger: fakeLogger().logger }))
    const fs = new SimulatedFileSystem()
    takeDescriptors(fs)
    const failures = [new WalError('WAL_IO', error, { cause: await fs.list('/').catch(cause => cause) })]
    const letters: string[] = []
    async function deadLetter({ data }: { data: unknown }) {
      if (failures.length > 0) throw failures.pop()
      letters.push(String(data))
    }

    await wal.append('a')
    const consumer = wal.consumer('mailer')
    const running = consumer.run(() => Promise.reject(new Error('invalid')), { onError: 'dead-letter', deadLetter })
    await Promise.race([running, wal.waitForProcessed('mailer', 1)])
    expect(letters).toEqual(['a'])
    await consumer.stop()
  })

  test.each([
    ['a descriptor is free', 2],
    ['close()', 'WAL_FAILED'],
  ])('the first append to a restored backup, which needs a new segment, waits until %s', async (end, expected) => {
    const fs = new SimulatedFileSystem()
    const original = track(await openLog(fs))
    await original.append('a')
    await original.backup('/restored')

    const clock = new ManualClock()
    const wal = await openLog(fs, { clock, directory: '/restored', logger: fakeLogger().logger })
    takeDescriptors(fs)
    const outcome = wal.append('b').catch(({ code }) => code)
    await turns(20)
    expect(wal.status).toBe('open')

    if (end !== 'close()') fs.clearFaults()
    const closing = Promise.allSettled([wal.close()])
    clock.advance(100)
    expect(await outcome).toBe(expected)
    await closing
  })

  test("a writer's tail waits until it can open a segment", async () => {
    const fs = new SimulatedFileSystem()
    const first = await openLog(fs)
    await first.append('a')
    const sealed = await first.rotate()
    await first.close()

    const clock = new ManualClock()
    const wal = track(await openLog(fs, { clock }))
    takeDescriptors(fs, sealed!.path)
    const outcome = wal
      .tail({ from: 1 })
      .next()
      .then(
        ({ value }) => value!.data,
        ({ code }) => code,
      )
    await turns(20)
    fs.clearFaults()
    clock.advance(100)
    expect(await outcome).toBe('a')
  })
})
