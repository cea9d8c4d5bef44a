import { describe, expect, it } from 'vitest'
import { readCheckpoint } from '../../src/checkpoints/checkpoint-file.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../src/extensions/testing/simulation/operation.js'
import { fill, open, runUntil } from '../helpers/consumers/logs.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { turns, until, walError } from '../helpers/waiting.js'

const isCheckpoint = ({ path }: SimulatedOperation) => path.includes('/consumers/')

describe('a checkpoint', () => {
  it('is written without waiting for the interval, and concurrent calls share a write', async () => {
    const clock = new ManualClock()
    const { wal, fs } = await open({}, { clock })
    await fill(wal, 9)
    const consumer = wal.consumer('view', { checkpointIntervalMs: 70 })
    const stored: number[] = []
    consumer.on('checkpoint', index => stored.push(index))
    await consumer.checkpoint(1)
    const writes: SimulatedOperation[] = []
    fs.onOperation = operation => isCheckpoint(operation) && operation.kind === 'write' && writes.push(operation)
    const requested = [2, 3, 4, 5].map(index => consumer.checkpoint(index))
    expect(consumer.checkpointIndex).toBe(5)
    await Promise.all(requested)
    await turns(1)
    expect(stored).toEqual([1, 5])
    await consumer.checkpoint(6)
    // The first update of a reopened file also rewrites the slot that was read.
    expect(writes.length).toBeLessThanOrEqual(3)
    await wal.close()
  })

  it('never moves backward without seek()', async () => {
    const { wal, fs } = await open()
    await fill(wal, 5)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(4)
    await consumer.checkpoint(2)
    expect(consumer.checkpointIndex).toBe(4)
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.consumer('view').checkpointIndex).toBe(4)
    await reopened.close()
  })

  it('rejects an index outside the log', async () => {
    const { wal } = await open()
    await fill(wal, 5)
    const consumer = wal.consumer('view')
    for (const index of [6, -1, 1.5]) await walError(consumer.checkpoint(index), 'WAL_INDEX_OUT_OF_RANGE')
    await expect(consumer.checkpoint('5' as never)).rejects.toThrow(TypeError)
    await wal.close()
  })

  it.each(['never', { intervalMs: 60_000 }] as const)('syncs the log first with sync %j', async sync => {
    const { wal, fs } = await open({ sync })
    await fill(wal, 5)
    expect(wal.durableIndex).toBe(0)
    await wal.consumer('view').checkpoint(3)
    expect(wal.durableIndex).toBe(5)
    const { wal: reopened } = await open({ sync }, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.consumer('view').checkpointIndex).toBe(3)
    expect(reopened.lastIndex).toBe(5)
    await reopened.close()
  })

  it('stops at the durable index if the log has failed', async () => {
    const { wal, fs } = await open({ sync: 'never' })
    await fill(wal, 3)
    await wal.sync()
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    fs.failNth(1, { filter: ({ kind }) => kind === 'sync' })
    await walError(consumer.checkpoint(6), 'WAL_FAILED')
    await wal.close()
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.consumer('view').checkpointIndex).toBe(3)
    await reopened.close()
  })

  it('rejects on a failed fsync and recovers with a new file', async () => {
    const { wal, fs } = await open()
    await fill(wal, 5)
    const consumer = wal.consumer('view', { checkpointIntervalMs: 1 })
    await consumer.checkpoint(1)
    fs.failNth(1, { filter: operation => isCheckpoint(operation) && operation.kind === 'sync' })
    await walError(consumer.checkpoint(2), 'WAL_IO')
    await consumer.checkpoint(3)
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.consumer('view').checkpointIndex).toBe(3)
    await reopened.close()
  })

  it('stops the run if it cannot be written', async () => {
    const { wal, fs } = await open()
    await fill(wal, 1)
    const consumer = wal.consumer('view', { checkpointIntervalMs: 1 })
    const running = consumer.run(() => {})
    await consumer.waitForProcessed(1)
    fs.failNth(1, { filter: operation => isCheckpoint(operation) && operation.kind === 'write', sticky: true })
    const failing = walError(running, 'WAL_IO')
    const stop = setInterval(() => void wal.append('x'), 5)
    await failing
    clearInterval(stop)
    fs.clearFaults()
    await wal.close()
  })

  it('does not stop the next run with the error of an earlier write', async () => {
    const { wal, fs } = await open({ reserveBytes: 0 }, { clock: new ManualClock() })
    await fill(wal, 1)
    const consumer = wal.consumer('view')
    fs.capacityBytes = fs.usedBytes
    await walError(runUntil(consumer, 1), 'WAL_NO_SPACE')
    fs.capacityBytes = Number.POSITIVE_INFINITY
    await fill(wal, 1)
    expect(await runUntil(consumer, 2)).toEqual([2])
    await wal.close()
  })

  it('is read again after a failed read when the consumer is reopened', async () => {
    const { wal, fs } = await open()
    await fill(wal, 2)
    await wal.consumer('view').checkpoint(1)
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    fs.failNth(1, { filter: isCheckpoint, sticky: true })
    expect(reopened.consumers()).toMatchObject([{ error: { code: 'WAL_IO' } }])
    fs.clearFaults()
    expect(await runUntil(reopened.consumer('view'), 2)).toEqual([2])
    await reopened.close()
  })

  it('stays deleted if the consumers are listed during deleteConsumer()', async () => {
    const { wal, fs } = await open()
    await fill(wal, 2)
    await wal.consumer('view').checkpoint(1)
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    await Promise.all([reopened.deleteConsumer('view'), reopened.consumers()])
    expect(await runUntil(reopened.consumer('view'), 2)).toEqual([1, 2])
    await reopened.close()
  })

  it('can be updated on a full disk', async () => {
    const { wal, fs } = await open({ reserveBytes: 0 })
    await fill(wal, 5)
    await wal.consumer('view').checkpoint(1)
    await wal.close()
    const { wal: reopened } = await open({ reserveBytes: 0 }, { fs })
    fs.capacityBytes = fs.usedBytes
    await reopened.consumer('view').checkpoint(2)
    await walError(reopened.consumer('new').checkpoint(2), 'WAL_NO_SPACE')
    fs.capacityBytes = Number.POSITIVE_INFINITY
    await reopened.close()
  })

  it('does not wait for the entry that replaces a truncated one, which a full disk holds back', async () => {
    const { wal, fs } = await open({ reserveBytes: 0 })
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(1)
    await consumer.chunks().next()
    await wal.truncateAfter(2)

    fs.capacityBytes = fs.usedBytes
    const replacing = wal.append('x'.repeat(100_000))
    await until(() => wal.status === 'paused')
    await consumer.checkpoint(3)

    fs.capacityBytes = Number.POSITIVE_INFINITY
    await wal.resume()
    await replacing
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    expect(await walError(runUntil(reopened.consumer('view'), 4), 'WAL_TRUNCATED')).toMatchObject({ firstIndex: 3 })
    await reopened.close()
  })

  it('waits for an uncommitted entry that `from` has passed, although its epoch was not known then', async () => {
    const { wal: first, fs } = await open({ reserveBytes: 0 })
    await fill(first, 2)
    await first.close()

    const { wal } = await open({ reserveBytes: 0 }, { fs, clock: new ManualClock() })
    fs.capacityBytes = fs.usedBytes + 16_384
    const appended = wal.append('x'.repeat(2_000_000))
    const consumer = wal.consumer('view', { from: 4 })
    void consumer.checkpoint()
    await until(() => wal.status === 'paused')
    const stored = consumer.checkpoint().then(() => wal.durableIndex)
    await turns(50)

    fs.capacityBytes = Number.POSITIVE_INFINITY
    await Promise.all([wal.resume(), appended])
    expect(await stored).toBe(3)
    await wal.close()
  })

  it('is stored in the directory option, which is created if missing', async () => {
    const { wal, fs } = await open()
    await fill(wal, 5)
    const options = { directory: '/var/checkpoints' }
    await runUntil(wal.consumer('view', options), 5)
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.consumer('view', options).checkpointIndex).toBe(5)
    expect(reopened.consumer('view').checkpointIndex).toBe(0)
    await reopened.close()
  })

  it('ignores temporary files from interrupted writes', async () => {
    const { wal, fs } = await open()
    await fill(wal, 5)
    await wal.consumer('a.tmp').checkpoint(4)
    fs.place('/log/consumers/.a.tmp', Buffer.from('half'))
    await wal.consumer('a').checkpoint(2)
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    expect(reopened.consumers().map(({ name, checkpointIndex }) => [name, checkpointIndex])).toEqual([
      ['a', 2],
      ['a.tmp', 4],
    ])
    await reopened.close()
  })
})

describe('automatic checkpoints', () => {
  async function setup(options: WalOptions) {
    const clock = new ManualClock()
    const { wal, fs } = await open(options, { clock })
    const elapse = async (ms: number) => {
      clock.advance(ms)
      await turns(100)
    }
    const stored = () => readCheckpoint(fs, '/log/consumers/view')
    return { wal, fs, elapse, stored }
  }

  it('never sync the log, and advance with durableIndex', async () => {
    const { wal, elapse, stored } = await setup({ sync: 'never' })
    const consumer = wal.consumer('view')
    const running = consumer.run(() => {})
    await fill(wal, 2)
    await wal.sync()
    await fill(wal, 3)
    await consumer.waitForCaughtUp()
    await elapse(100)
    expect([wal.durableIndex, stored()]).toMatchObject([2, { position: { index: 2 } }])
    await wal.sync()
    await elapse(100)
    expect(stored()).toMatchObject({ position: { index: 5 } })
    await fill(wal, 1)
    await consumer.waitForCaughtUp()
    await Promise.all([consumer.close(), running])
    expect([wal.durableIndex, stored()]).toMatchObject([6, { position: { index: 6 } }])
    await wal.close()
  })

  it('store a seek past unsynced entries, so that a crash does not undo it', async () => {
    const { wal, elapse, stored } = await setup({ sync: 'never' })
    await fill(wal, 3)
    await wal.consumer('view').seek('end')
    await elapse(100)
    expect([wal.durableIndex, stored()]).toMatchObject([3, { position: { index: 3 } }])
    await wal.close()
  })

  it('share one write budget among many consumers', async () => {
    const { wal, elapse } = await setup({})
    const consumers = Array.from({ length: 50 }, (_, i) => wal.consumer(`c${i}`))
    let writes = 0
    const runs = consumers.map(consumer => consumer.on('checkpoint', () => writes++).run(() => {}))
    for (let i = 0; i < 20; i++) {
      await fill(wal, 1)
      await Promise.all(consumers.map(consumer => consumer.waitForCaughtUp()))
      await elapse(100)
    }
    expect(writes).toBe(100)
    await Promise.all([wal.close(), ...runs])
  })
})

/** A disk after a crash, with the checkpoint that had been acknowledged and the one that had been requested. */
interface CrashImage {
  disk: SimulatedFileSystem
  acknowledged: number
  requested: number
}

/** Appends, checkpoints and rotates, and records each step in `progress`. */
async function work(options: WalOptions, fs: SimulatedFileSystem, progress: Omit<CrashImage, 'disk'>, steps: number) {
  const { wal } = await open(options, { fs })
  const consumer = wal.consumer('view', { checkpointIntervalMs: 1 })
  for (let step = 0; step < steps; step++) {
    await fill(wal, 2)
    const index = wal.lastIndex - (step % 2)
    progress.requested = index
    await consumer.checkpoint(index)
    progress.acknowledged = index
    if (step === 1) await wal.rotate()
  }
  await wal.close()
}

/** Simulates power loss at every operation. */
async function powerLosses(options: WalOptions): Promise<CrashImage[]> {
  const fs = new SimulatedFileSystem()
  const images: CrashImage[] = []
  const progress = { acknowledged: 0, requested: 0 }
  fs.onOperation = () => {
    for (const seed of [0, 1, 2, 3, 4]) images.push({ disk: fs.crashImage({ seed }), ...progress })
  }
  await work(options, fs, progress, 10)
  return images
}

/** Simulates a kill at every operation, with and without power loss afterward. */
async function kills(options: WalOptions): Promise<CrashImage[]> {
  const images: CrashImage[] = []
  for (let operation = 1; ; operation++) {
    const fs = new SimulatedFileSystem()
    const progress = { acknowledged: 0, requested: 0 }
    fs.crashAt(operation)
    const hasEnded = work(options, fs, progress, 4).then(
      () => true,
      () => false,
    )
    if (await Promise.race([hasEnded, until(() => fs.crashed).then(() => false)])) return images
    images.push({ disk: fs.kill({ seed: operation }), ...progress })
    images.push({ disk: fs.kill({ seed: operation }).crash({ seed: operation }), ...progress })
  }
}

describe.each([
  ['always', 'power loss', powerLosses],
  ['never', 'power loss', powerLosses],
  ['always', 'a kill', kills],
  ['never', 'a kill', kills],
] as const)('with sync %j, %s at any operation', (sync, _what, crash) => {
  it('keeps every acknowledged checkpoint and leaves none ahead of the log', async () => {
    const options: WalOptions = { sync }
    const images = await crash(options)
    expect(images.length).toBeGreaterThan(80)
    for (const { disk, acknowledged, requested } of images) {
      const { wal } = await open(options, { fs: disk })
      const consumer = wal.consumer('view')
      const { checkpointIndex } = consumer
      expect(checkpointIndex).toBeGreaterThanOrEqual(acknowledged)
      expect(checkpointIndex).toBeLessThanOrEqual(requested)
      expect(checkpointIndex).toBeLessThanOrEqual(wal.lastIndex)
      await wal.append('next')
      const next = await consumer.chunks().next()
      expect(next.value?.firstIndex).toBe(checkpointIndex + 1)
      await wal.close()
    }
  })
})

describe('many consumers', () => {
  it('each receive every entry and store their own checkpoint', async () => {
    const { wal, fs } = await open()
    const consumers = Array.from({ length: 100 }, (_, i) => wal.consumer(`c${i}`))
    const counts = consumers.map(() => 0)
    const runs = consumers.map((consumer, i) =>
      consumer.run(entries => {
        counts[i]! += entries.length
      }),
    )
    for (let i = 0; i < 10; i++) await fill(wal, 10)
    await Promise.all(consumers.map(consumer => consumer.waitForProcessed(100)))
    expect(counts).toEqual(consumers.map(() => 100))
    expect(wal.stats().consumers).toBe(100)
    await wal.close()
    await Promise.all(runs)
    const { wal: reopened } = await open({}, { fs })
    expect(reopened.consumers().map(({ checkpointIndex }) => checkpointIndex)).toEqual(consumers.map(() => 100))
    await until(() => reopened.stats().consumers === 0)
    await reopened.close()
  })
})
