import { expect, it, onTestFinished } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { aggregates } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { openLog } from '../../helpers/open-log.js'

it("stores a consumer's checkpoint while close() waits for a slow save of cached states", async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  const consumer = wal.consumer('mailer', { checkpointIntervalMs: 3_600_000 })
  await consumer.checkpoint()
  let storedIndex = 0
  consumer.on('checkpoint', index => (storedIndex = index))
  const running = consumer.run(() => {})

  await wal.appendBatch(new Array(5000).fill('event'), { key: 'k' })
  await consumer.waitForProcessed(5000)
  await aggregates(wal, { initial: () => 0, evolve: count => count + 1, snapshots: 'counts-1' }).load('k')

  const disk = deferred<void>()
  onTestFinished(() => disk.resolve())
  fs.slow = ({ path }) => (path.startsWith('/log/states') ? disk.promise : undefined)
  let isClosed = false
  const closing = wal.close().then(() => (isClosed = true))
  await expect.poll(() => storedIndex, { timeout: 10_000 }).toBe(5000)
  expect(isClosed).toBe(false)
  disk.resolve()
  await Promise.all([closing, running])
})
