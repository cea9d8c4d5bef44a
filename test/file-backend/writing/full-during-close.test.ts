import { once } from 'node:events'
import { expect, it, vi } from 'vitest'
import { sizes } from '../../../src/common/tuning.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { turns, walError } from '../../helpers/waiting.js'

it('does not bring back a discarded entry after close() and a power loss', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openLog(fileSystem, { reserveBytes: 0, tuning: { ...sizes, commitMaxBytes: 2000 } })
  // The first commit fits on the disk, but it shares its write with others that do not.
  fileSystem.capacityBytes = fileSystem.usedBytes + 4096
  const appends = Promise.allSettled(Array.from({ length: 6 }, () => wal.append('x'.repeat(3000))))
  await new Promise(resolve => wal.once('pause', resolve))
  await wal.close()
  for (const { status } of await appends) expect(status).toBe('rejected')

  fileSystem.capacityBytes = Infinity
  for (let seed = 0; seed < 10; seed++) {
    await using rebooted = await openLog(fileSystem.crashImage({ seed }))
    expect(rebooted.lastIndex).toBe(0)
  }
})

it("stores the commits that fit at close(), and discards the rest without another 'pause'", async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openLog(fileSystem, { clock: new ManualClock(), sync: 'never', rotation: { maxEntries: 1 } })
  fileSystem.capacityBytes = fileSystem.usedBytes
  const appends = [wal.append('x'.repeat(20_000)), walError(wal.append('x'.repeat(50_000)), 'WAL_NO_SPACE')]
  await once(wal, 'pause')
  const onPause = vi.fn()
  wal.on('pause', onPause)
  fileSystem.capacityBytes += 40_000
  await Promise.all([wal.close(), ...appends])
  expect(onPause).not.toHaveBeenCalled()

  fileSystem.capacityBytes = Infinity
  await using rebooted = await openLog(fileSystem.crashImage({ seed: 0 }))
  expect([rebooted.lastIndex, rebooted.recoveryReport.clean]).toEqual([1, true])
})

it('does not give the last try of close() the reserve that a checkpoint has released', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openLog(fileSystem, { clock: new ManualClock(), reserveBytes: 256 << 10 })
  await wal.append('stored')
  fileSystem.capacityBytes = fileSystem.usedBytes
  const rejected = walError(wal.append('x'.repeat(20_000)), 'WAL_NO_SPACE')
  await once(wal, 'pause')
  await wal.consumer('sink').seek(2)
  expect(fileSystem.capacityBytes - fileSystem.usedBytes).toBeGreaterThan(30_000)
  await Promise.all([wal.close(), rejected])
})

it.each([true, false])('keeps to retention.maxBytes at close(); a truncation frees space: %s', async truncates => {
  const retention = { maxBytes: 512 << 10, holdForConsumers: ['sink'] }
  const wal = await openLog(new SimulatedFileSystem(), { clock: new ManualClock(), retention })
  for (let n = 0; n < 600; n++) wal.submit('x'.repeat(1000))
  await once(wal, 'pause')
  await turns()
  const { committedIndex } = wal
  expect(committedIndex).toBeLessThan(600)
  if (truncates) await Promise.all([wal.truncateBefore(committedIndex + 1, { keepHeld: false }), wal.close()])
  else await walError(wal.close(), 'WAL_NO_SPACE')
  expect(wal.durableIndex).toBe(truncates ? 600 : committedIndex)
})

// Removing the partial write also syncs the segment, but does not advance durableIndex. So a power loss alone is no test.
it('makes the committed entries durable if the disk fills during close()', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openLog(fileSystem, { clock: new ManualClock(), sync: 'never' })
  await wal.append('acknowledged')
  fileSystem.capacityBytes = fileSystem.usedBytes
  wal.submit('x'.repeat(100_000))
  await walError(wal.close(), 'WAL_NO_SPACE')
  expect([wal.committedIndex, wal.durableIndex]).toEqual([1, 1])
  await wal.waitForDurable(1)

  fileSystem.capacityBytes = Infinity
  for (let seed = 0; seed < 10; seed++) {
    await using rebooted = await openLog(fileSystem.crashImage({ seed }))
    expect([rebooted.lastIndex, rebooted.recoveryReport.clean]).toEqual([1, true])
  }
})

it('deletes nothing for the last try of close() that a consumer held until just before', async () => {
  const fileSystem = new SimulatedFileSystem()
  const options = { clock: new ManualClock(), rotation: { maxEntries: 1 }, retention: { maxSegments: 2 } }
  const wal = await openLog(fileSystem, options)
  const consumer = wal.consumer('sink') // Without a checkpoint, it holds entries only while it is open.
  for (let n = 0; n < 5; n++) await wal.append('x'.repeat(20_000))
  fileSystem.capacityBytes = fileSystem.usedBytes
  const appends = Promise.allSettled([wal.append('x'.repeat(100_000)), wal.append('x'.repeat(100_000))])
  await once(wal, 'pause')
  await turns()
  fileSystem.capacityBytes += 150_000
  await consumer.close()
  await Promise.all([wal.close(), appends])
  expect([wal.firstIndex, wal.durableIndex]).toEqual([1, 6])
})

it('rejects a waiting truncation with keepHeld in the last try of close(), because a hold may have ended', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openLog(fileSystem, { clock: new ManualClock() })
  const consumer = wal.consumer('sink', { directory: '/sink' })
  await consumer.seek(1)
  await wal.append('unprocessed')
  fileSystem.capacityBytes = fileSystem.usedBytes
  const calls = [wal.append('x'.repeat(100_000)), walError(wal.truncateBefore(3, { keepHeld: true }), 'WAL_CLOSED')]
  await once(wal, 'pause')
  await turns(100)
  fileSystem.capacityBytes = Infinity
  await consumer.close()
  await Promise.all([wal.close(), ...calls])
  expect([wal.firstIndex, wal.durableIndex]).toEqual([1, 2])
})
