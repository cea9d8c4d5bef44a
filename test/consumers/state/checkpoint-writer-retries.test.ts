import { describe, expect, it, onTestFinished } from 'vitest'
import { readCheckpoint } from '../../../src/checkpoints/checkpoint-file.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health, type WalConsumer } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

describe.each(['EIO', 'ENOSPC'] as const)('an idle run whose checkpoint write has failed with %s', error => {
  async function setUp() {
    const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
    const wal = await openLog(fs, { clock, reserveBytes: 0, logger: fakeLogger().logger })
    onTestFinished(() => wal.close().catch(() => undefined))
    async function passSeconds(count: number) {
      for (let second = 0; second < count; second++) await turns().then(() => clock.advance(1000))
      await turns()
    }

    const consumer = wal.consumer('mailer', { checkpointIntervalMs: 60_000 })
    const running = consumer.run(() => undefined)
    await passSeconds(1)
    const stored: number[] = []
    consumer.on('checkpoint', index => stored.push(index))
    const fault = fs.failNth(1, { error, sticky: true, filter: ({ path }) => path.includes('mailer') })
    await consumer.waitForProcessed(await wal.append('first'))
    await passSeconds(5)
    expect([fault.fired > 0, stored]).toEqual([true, []])
    return { fs, wal, consumer, running, stored, fault, passSeconds }
  }

  it('stores it once the fault has ended, and continues', async () => {
    const { fs, wal, consumer, running, stored, passSeconds } = await setUp()
    fs.clearFaults()
    await passSeconds(3)
    expect(stored).toEqual([1])

    await consumer.waitForProcessed(await wal.append('second'))
    await Promise.all([consumer.stop(), running])
  })

  it('fails health() until it is stored', async () => {
    const { fs, wal, passSeconds } = await setUp()
    expect(health(wal).reasons).toEqual([expect.stringContaining('Consumer mailer cannot store its checkpoint')])

    fs.clearFaults()
    await passSeconds(3)
    expect(health(wal).reasons).toEqual([])
  })

  it.each([
    ['checkpoint()', (consumer: WalConsumer<unknown>) => consumer.checkpoint()],
    ['seek()', (consumer: WalConsumer<unknown>) => consumer.seek('end')],
  ])('also repeats the write of %s, so that the next entry does not stop the run', async (_, call) => {
    const { fs, wal, consumer, running, stored, passSeconds } = await setUp()
    fs.clearFaults()
    await passSeconds(3)
    await consumer.waitForProcessed(await wal.append('second'))

    fs.failNth(1, { error, sticky: true, filter: ({ path }) => path.includes('mailer') })
    await expect(call(consumer)).rejects.toMatchObject({
      cause: { code: error },
      message: expect.stringContaining('the new position may still take effect'),
    })
    fs.clearFaults()
    await passSeconds(3)
    expect([stored, health(wal).reasons]).toEqual([[1, 2], []])

    await consumer.waitForProcessed(await wal.append('third'))
    await Promise.all([consumer.stop(), running])
  })

  it('also stores it after close(), and then closes the file', async () => {
    const { fs, consumer, running, passSeconds } = await setUp()
    await Promise.allSettled([consumer.close(), running])
    await expect(consumer.stop()).rejects.toMatchObject({ cause: { code: error } })
    const { openFiles } = fs
    fs.clearFaults()
    await passSeconds(3)
    expect(readCheckpoint(fs, '/log/consumers/mailer')).toMatchObject({ position: { index: 1 } })
    expect(fs.openFiles).toBe(openFiles)
  })

  it('stops trying when the log is closed', async () => {
    const { wal, running, fault, passSeconds } = await setUp()
    await Promise.allSettled([wal.close(), running])
    const { fired } = fault
    await passSeconds(5)
    expect(fault.fired).toBe(fired)
  })
})

it('forgets the failed write of an error that the next run has cleared', async () => {
  const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
  const advanceUntil = (condition: () => boolean) =>
    until(() => {
      clock.advance(1000)
      return condition()
    })
  await using wal = await openLog(fs, { clock, logger: fakeLogger().logger })
  const consumer = wal.consumer('mailer')
  await consumer.checkpoint(await wal.append('first'))
  await wal.append('second')
  fs.failNth(1, { sticky: true, filter: ({ path }) => path.includes('mailer') })
  await expect(consumer.run(() => Promise.reject(new Error('down')))).rejects.toThrow('down')

  // The next run starts while the retry of that write is in flight.
  const [write, call] = [deferred<void>(), deferred<void>()]
  let isWriting = false
  fs.slow = ({ path }) => ((isWriting ||= path.includes('mailer')) ? write.promise : undefined)
  await advanceUntil(() => isWriting)
  const running = consumer.run(() => call.promise)
  write.resolve()
  await until(() => !health(wal).ok)
  fs.clearFaults()
  await advanceUntil(() => health(wal).ok)

  call.resolve()
  await Promise.all([consumer.waitForProcessed(2).then(() => consumer.stop()), running])
})

it('stores a checkpoint again after a deletion has failed behind its unlink', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  const consumer = wal.consumer('mailer')
  await consumer.checkpoint(await wal.append('first'))
  fs.failNth(1, { filter: ({ kind }) => kind === 'syncDirectory' })
  await walError(wal.deleteConsumer('mailer'), 'WAL_IO')
  await consumer.checkpoint(1)
  await wal.close()

  await using reopened = await openLog(fs)
  expect(reopened.consumers()).toMatchObject([{ name: 'mailer', checkpointIndex: 1 }])
})

it('holds entries for a closed consumer whose first checkpoint is stored by a retry', async () => {
  const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
  await using wal = await openLog(fs, { clock })
  await wal.appendBatch(['first', 'second'])
  const consumer = wal.consumer('mailer')
  fs.failNth(1, { sticky: true, filter: ({ path }) => path.includes('mailer') })
  await walError(consumer.checkpoint(1), 'WAL_IO')
  await walError(consumer.close(), 'WAL_IO')

  fs.clearFaults()
  for (let second = 0; second < 3; second++) await turns(50).then(() => clock.advance(1000))
  await wal.truncateBefore(3, { keepHeld: true })
  expect(wal.firstIndex).toBe(2)
})
