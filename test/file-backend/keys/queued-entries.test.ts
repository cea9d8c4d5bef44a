import { expect, test } from 'vitest'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openLog } from '../../helpers/open-log.js'
import { expectIndexMatchesScan } from './fixture.js'

test('readers see no key of a queued entry', async () => {
  const fs = new SimulatedFileSystem()
  const disk = new DiskSwitch(fs)
  await using wal = await openLog(fs)
  await wal.appendEntries(['odd', 'even'].map(key => ({ data: 'x', key })))
  disk.set('held')
  // Otherwise close() would wait for the disk, and a failed assertion would show as a timeout.
  using _ = { [Symbol.dispose]: () => disk.set('ok') }
  const queued = [wal.append('x', { key: 'odd' }), wal.append('x', { key: 'absent' }), wal.deleteKey('even', 'x')]
  await expectIndexMatchesScan(wal)
  expect(await wal.versions('even')).toEqual({ first: 1, last: 1 })
  disk.set('ok')
  await Promise.all(queued)
})

test('no key of a commit that fails is visible or stored, even if a rotation is queued before it', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  const queued = [wal.append('x', { key: 'odd' }), wal.rotate()]
  const lost = [wal.append('lost', { key: 'odd' }), wal.append('lost', { key: 'absent' })]
  const outcomes = Promise.allSettled(lost)
  wal.once('rotate', () => fs.failNth(1, { error: 'EIO', filter: ({ path }) => path.endsWith('0002.wal') }))
  await Promise.all(queued)
  expect((await outcomes).map(({ status }) => status)).toEqual(['rejected', 'rejected'])
  expect([await wal.version('odd'), await wal.version('absent'), await wal.keys().toArray()]).toEqual([1, 0, ['odd']])
  await wal.close()

  await using reopened = await openLog(fs)
  await expectIndexMatchesScan(reopened)
  await reopened.append('x', { key: 'absent', expectedVersion: 0 })
})
