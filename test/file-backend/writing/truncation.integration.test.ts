import { expect, it } from 'vitest'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

// Truncation behavior that all backends share is tested in test/contract.

it('truncateBefore() fsyncs first, so firstIndex never passes the last durable entry', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { sync: 'never' })
  await wal.appendBatch(['1', '2', '3', '4'])
  await wal.truncateBefore(4)
  await using reopened = await openLog(fs.crash({ seed: 0 }))
  expect([reopened.firstIndex, reopened.lastIndex, (await reopened.get(4)).data]).toEqual([4, 4, '4'])
})

it('truncateAfter() is rejected if retention passes its index first', async () => {
  for (let round = 0; round < 120; round++) {
    const fs = new SimulatedFileSystem()
    await using wal = await openLog(fs, { rotation: { maxEntries: 2 }, retention: { maxSegments: 2 } })
    const random = new Random(round)
    fs.slow = () => turns(random.chance(0.75) ? 0 : random.below(4))
    const appends = Promise.allSettled(Array.from({ length: 40 }, (_, i) => wal.append(`${i}`)))
    await turns(round)
    const index = Math.min(wal.lastIndex, wal.firstIndex + (round % 3))
    expect([undefined, 'WAL_INDEX_OUT_OF_RANGE']).toContain(await wal.truncateAfter(index).catch(error => error.code))
    const appended = await wal.append('acknowledged')
    expect(wal.firstIndex).toBeLessThanOrEqual(wal.lastIndex + 1)
    expect((await wal.get(appended)).data).toBe('acknowledged')
    await appends
  }
})

it('an append after a truncation into a gap inherits the term before the gap', async () => {
  const fs = new SimulatedFileSystem()
  const source = await openLog(fs)
  for (const term of [1, 2, 3]) {
    await source.append('entry', { term })
    await source.rotate()
  }
  await source.close()
  fs.remove(source.segments()[1]!.path)
  const { output } = await repairWal(source.directory, { strategy: 'salvage', dryRun: false, fileSystem: fs })
  await using wal = await openLog(fs, { directory: output })
  await wal.truncateAfter(2)
  await wal.append('replacement')
  expect((await wal.get(3)).term).toBe(1)
})
