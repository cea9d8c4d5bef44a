import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../../helpers/open-log.js'

// Some tests leave entries of submit() waiting for space, which close() reports.
const track = closeAfterEach(error => expect(error).toMatchObject({ code: 'WAL_NO_SPACE' }))
// The clock stands still, so a call that waits for a retry never settles.
const open = async (fs: SimulatedFileSystem, options: LogOptions) =>
  track(await openLog(fs, { clock: new ManualClock(), logger: fakeLogger().logger, ...options }))

/** A log whose queued entries need three times `retention.maxBytes`, which a consumer holds. */
async function overfull() {
  const retention = { maxBytes: 1 << 20, holdForConsumers: ['uplink'] }
  const wal = await open(new SimulatedFileSystem(), { segmentMaxBytes: 1 << 16, retention })
  for (let i = 0; i < 300; i++) wal.submit('x'.repeat(10_000))
  return wal
}

describe('a truncation behind appends that lack space', () => {
  it.each(['reset', 'truncateAfter'] as const)('%s() rejects, and the appends stay queued', async call => {
    const wal = await overfull()
    await expect(wal[call](1)).rejects.toMatchObject({ code: 'WAL_NO_SPACE', heldBy: ["consumer 'uplink'"] })
    expect(wal).toMatchObject({ status: 'paused', firstIndex: 1, lastIndex: 300 })

    await wal.truncateBefore(301, { keepHeld: false })
    await wal.reset(1)
    expect(await wal.append('next')).toBe(1)
  })

  it('truncateBefore() frees the space for the entries that it waits for', async () => {
    const wal = await overfull()
    await wal.truncateBefore(300, { keepHeld: false })
    expect(wal).toMatchObject({ firstIndex: 300, committedIndex: 300 })
  })
})

it.each(['reset', 'truncateAfter'] as const)('%s() rejects if the disk has no room for its new segment', async call => {
  const fs = new SimulatedFileSystem()
  const wal = await open(fs, { reserveBytes: 0, dsync: false })
  await wal.appendBatch(['a', 'b'])
  fs.capacityBytes = 0
  await expect(wal[call](1)).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
  expect(wal).toMatchObject({ status: 'open', lastIndex: 2 })

  fs.capacityBytes = Infinity
  expect(await wal.append('c')).toBe(3)
  expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual(['a', 'b', 'c'])
})
