import { describe, expect, it } from 'vitest'
import { DiskSwitch } from '../../src/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { openLog } from '../helpers/open-log.js'
import { turns } from '../helpers/waiting.js'

/** A log that was there already: its first write goes by way of memory that the logs of a thread share. */
async function reopened(fs = new SimulatedFileSystem()) {
  const wal = await openLog(fs)
  await wal.close()
  const again = await openLog(fs)
  expect(again.stats().io).toBe('direct')
  return again
}

/** So many logs whose first write gets no answer; the function returned lets it have one. */
async function withHeldWrites(count: number) {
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
  const goOn = await Promise.all(hung)
  return () => Promise.all(goOn.map(end => end()))
}

describe('a log whose disk does not answer', () => {
  it('holds up no other log of its thread, whichever way that writes', async () => {
    const goOn = await withHeldWrites(3)
    const wal = await reopened()
    expect(await wal.append('first')).toBe(1)
    await wal.close()
    const sync = await reopened()
    expect(sync.appendSync('first')).toBe(1)
    await sync.close()
    await goOn()
  })

  it('and many others: once one answers the next goes on', async () => {
    const goOn = await withHeldWrites(20)
    const wal = await reopened()
    const waiting = wal.append('behind them')
    await goOn()
    expect(await waiting).toBe(1)
    await wal.close()
  })
})
