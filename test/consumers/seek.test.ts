import { Readable } from 'node:stream'
import { describe, expect, it } from 'vitest'
import { deferred } from '../../src/util/waiters.js'
import { turns, until, walError } from '../helpers/waiting.js'
import { fill, open, range, runUntil } from './helpers.js'

/** Entry n has the timestamp 10 n, and the consumer has processed 6 of 9. The log is reopened, so reads need the disk. */
async function setup() {
  const { wal: first, fs } = await open()
  for (const index of range(1, 9)) await first.append('entry', { timestamp: 10 * index })
  await first.consumer('view').checkpoint(6)
  await first.close()
  const { wal } = await open({}, { fs })

  async function afterCrash(name = 'view'): Promise<number> {
    await using rebooted = (await open({}, { fs: fs.crashImage({ seed: 0 }) })).wal
    return rebooted.consumer(name).checkpointIndex
  }
  function holdReads(): () => void {
    const { promise, resolve } = deferred<void>()
    fs.slow = ({ kind }) => (kind === 'read' ? promise : undefined)
    return resolve
  }
  return { wal, fs, consumer: wal.consumer('view'), afterCrash, holdReads }
}

describe('an awaited seek()', () => {
  it.each([
    [3, 2],
    ['start', 0],
    ['end', 9],
    [{ timestamp: 25 }, 2],
    [{ timestamp: 1000 }, 9],
  ] as const)('to %j survives power loss', async (target, index) => {
    const { consumer, afterCrash } = await setup()
    await consumer.seek(target)
    expect(await afterCrash()).toBe(index)
  })

  it.each([{ chunkMaxEntries: 1 }, { concurrency: 2 }])('works inside a handler (%j)', async options => {
    const { consumer } = await setup()
    const seen: number[] = []
    const running = consumer.run(async ({ firstIndex }) => {
      if (seen.push(firstIndex) === 3) await consumer.seek({ timestamp: 50 })
    }, options)
    await consumer.waitForProcessed(9)
    await Promise.all([consumer.drain(), running])
    expect(seen).toEqual([7, 8, 9, ...range(5, 9)])
  })

  it.each([0, 2])('is not undone by a loop that has read %i entries ahead', async highWaterMark => {
    const { wal, consumer } = await setup()
    const checkpoints: number[] = []
    for await (const { index } of highWaterMark === 0 ? consumer : Readable.from(consumer, { highWaterMark })) {
      await turns(5)
      if (index === 7) await consumer.seek({ timestamp: 20 })
      await wal.consumer('view').checkpoint(index)
      checkpoints.push(consumer.checkpointIndex)
      if (index === 3) break
    }
    expect([...new Set(checkpoints)]).toEqual([1, 2, 3])
  })

  it('voids a delivery whose entry has been truncated since', async () => {
    const { wal, consumer } = await setup()
    await consumer.chunks().next()
    await wal.truncateAfter(7)
    await consumer.seek(3)
    await consumer.checkpoint(9)
    expect(consumer.checkpointIndex).toBe(2)
  })

  it('leaves the call in flight alone if it is refused', async () => {
    const { consumer } = await setup()
    let calls = 0
    const running = consumer.run(() => calls++ === 0 && walError(consumer.seek(99), 'WAL_INDEX_OUT_OF_RANGE'))
    await consumer.waitForProcessed(9)
    await Promise.all([consumer.drain(), running])
    expect(calls).toBe(1)
  })

  it('moves nothing if its search fails', async () => {
    const { consumer, fs } = await setup()
    fs.failNth(1, { sticky: true, filter: ({ kind }) => kind === 'read' })
    await Promise.all([walError(consumer.seek({ timestamp: 25 }), 'WAL_IO'), consumer.waitForProcessed(6)])
    fs.clearFaults()
    expect(await runUntil(consumer, 9)).toEqual([7, 8, 9])
  })

  it('reports a failed write, which checkpoint() repeats', async () => {
    const { consumer, fs, afterCrash } = await setup()
    fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: ({ path }) => path.includes('/consumers/') })
    await walError(consumer.seek(3), 'WAL_NO_SPACE')
    fs.clearFaults()
    await consumer.checkpoint()
    expect(await afterCrash()).toBe(2)
  })

  it('works while the log waits for space', async () => {
    const { wal, consumer, fs, afterCrash } = await setup()
    fs.capacityBytes = fs.usedBytes
    const appended = wal.append('x'.repeat(2_000_000))
    await until(() => wal.status === 'paused')
    await walError(consumer.seek(wal.lastIndex + 1), 'WAL_NO_SPACE')
    await consumer.seek('end')
    fs.capacityBytes = Infinity
    await appended
    expect(await afterCrash()).toBe(9)
  })

  it("to 'start' follows deletions until the first read", async () => {
    const { wal, consumer } = await setup()
    await consumer.seek('start')
    await wal.truncateBefore(5)
    expect(await runUntil(consumer, 9)).toEqual(range(5, 9))
  })
})

describe('a seek() that is still searching', () => {
  it('comes before the next run', async () => {
    const { consumer } = await setup()
    void consumer.seek({ timestamp: 25 })
    expect(await runUntil(consumer, 9)).toEqual(range(3, 9))
  })

  it.each(['checkpoint', 'close'] as const)('is stored by %s()', async method => {
    const { consumer, afterCrash } = await setup()
    void consumer.seek({ timestamp: 25 })
    await consumer[method]()
    expect(await afterCrash()).toBe(2)
  })

  it.each([
    [5, 4],
    [{ timestamp: 80 }, 7],
    [99, 2],
  ] as const)('gives way to a seek to %j only if that succeeds', async (target, index) => {
    const { consumer, afterCrash } = await setup()
    await Promise.all([consumer.seek({ timestamp: 25 }), consumer.seek(target).catch(() => undefined)])
    expect(await afterCrash()).toBe(index)
  })

  it('rejects if close() has waited long enough', async () => {
    const { consumer, holdReads, afterCrash } = await setup()
    const release = holdReads()
    await Promise.all([walError(consumer.seek({ timestamp: 25 }), 'WAL_CLOSED'), consumer.close()]).finally(release)
    expect(await afterCrash()).toBe(6)
  })

  it.each([0, 1, 2, 5, 20])('says whether it was stored if the log began to close %i turns earlier', async count => {
    const { wal, consumer, holdReads, afterCrash } = await setup()
    const release = holdReads()
    const seeking = consumer.seek({ timestamp: 25 }).catch(error => error.code)
    const [code] = await Promise.all([seeking, wal.close(), turns(count).then(release)])
    expect([code, await afterCrash()]).toEqual(code === undefined ? [undefined, 2] : ['WAL_CLOSED', 6])
  })

  it('does not bring a deleted consumer back', async () => {
    const { wal, consumer, holdReads, afterCrash } = await setup()
    const release = holdReads()
    await Promise.all([consumer.seek({ timestamp: 25 }), wal.deleteConsumer('view').then(release)])
    expect(await afterCrash()).toBe(0)
  })
})

it('stores the start of a new consumer with checkpoint()', async () => {
  const { wal, afterCrash } = await setup()
  await wal.consumer('new', { from: 'end' }).checkpoint()
  await fill(wal, 1)
  expect(await afterCrash('new')).toBe(9)
})
