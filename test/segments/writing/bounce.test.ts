import { describe, expect, it } from 'vitest'
import { DiskSwitch } from '../../../src/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

/** The first write after reopening includes an epoch record, so it needs a bounce buffer. */
async function reopened(fs = new SimulatedFileSystem()) {
  const wal = await openLog(fs)
  await wal.close()
  const again = await openLog(fs)
  expect(again.stats().io).toBe('direct')
  return again
}

/** Opens `count` logs whose first write stalls. The returned function completes those writes. */
async function stallWrites(count: number) {
  const hung = Array.from({ length: count }, async () => {
    const fs = new SimulatedFileSystem()
    const disk = new DiskSwitch(fs)
    const wal = await reopened(fs)
    disk.set('held')
    const held = wal.append('held')
    await turns()
    return async () => {
      disk.set('ok')
      expect(await held).toBe(1)
      await wal.close()
    }
  })
  const release = await Promise.all(hung)
  return () => Promise.all(release.map(end => end()))
}

describe('the bounce buffer pool', () => {
  it('does not let a stalled disk block append() or appendSync() on other logs', async () => {
    const release = await stallWrites(3)
    const wal = await reopened()
    expect(await wal.append('first')).toBe(1)
    await wal.close()
    const sync = await reopened()
    expect(sync.appendSync('first')).toBe(1)
    await sync.close()
    await release()
  })

  it('resumes a waiting write when a buffer is released', async () => {
    const release = await stallWrites(20)
    const wal = await reopened()
    const waiting = wal.append('queued')
    await release()
    expect(await waiting).toBe(1)
    await wal.close()
  })
})
