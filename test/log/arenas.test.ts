import { describe, expect, it } from 'vitest'
import { sizes } from '../../src/core/tuning.js'
import type { Wal } from '../../src/core/types.js'
import { acquireArena, releaseArena } from '../../src/log/writing/arena.js'
import { DiskSwitch } from '../../src/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'

/** How many arenas of the kernel are free: all logs of the thread share them, and are slower without. */
function freeArenas(): number {
  const taken = [acquireArena(sizes.arenaBytes)]
  while (taken.at(-1)!.address >= 0) taken.push(acquireArena(sizes.arenaBytes))
  for (const memory of taken) releaseArena(memory)
  return taken.length - 1
}

/** Entries in several commits, one of which is being written when the others are told how it ends. */
function appendMany(wal: Wal<string>): Promise<unknown> {
  const entries = Array.from({ length: 3 }, () => wal.append('x'.repeat(700_000)))
  return Promise.allSettled(entries)
}

describe('the memory of commits', () => {
  it.each([
    ['whose writes fail', { kind: 'write' }],
    ['whose syncs fail', { kind: 'sync' }],
  ] as const)('comes back from a log %s', async (_what, { kind }) => {
    const before = freeArenas()
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { io: 'buffered' })
    fs.failNth(1, { error: 'EIO', filter: operation => operation.kind === kind })
    await appendMany(wal)
    expect(wal.status).toBe('failed')
    await wal.close()
    expect(freeArenas()).toBe(before)
  })

  it('comes back from a log that is closed while the disk is full', async () => {
    const before = freeArenas()
    const fs = new SimulatedFileSystem()
    const disk = new DiskSwitch(fs)
    const wal = await openLog(fs, { resumeRetryMs: 0 })
    await wal.append('there is space')
    disk.set('full')
    const held = appendMany(wal)
    await until(() => wal.status === 'paused')
    expect(freeArenas()).toBeLessThan(before)
    await wal.close()
    await held
    expect(freeArenas()).toBe(before)
  })

  it('is nobody else’s while it is written, though the log has failed meanwhile', async () => {
    const before = freeArenas()
    const fs = new SimulatedFileSystem()
    const disk = new DiskSwitch(fs)
    const clock = new ManualClock()
    const wal = await openLog(fs, { clock, io: 'buffered', sync: { intervalMs: 5 } })
    await wal.append('to be synced soon')
    disk.set('held')
    fs.failNth(1, { error: 'EIO', filter: ({ kind }) => kind === 'sync' })
    const written = wal.append('x')
    await until(() => disk.holdsWrite)
    clock.advance(5)
    await expect(written).rejects.toMatchObject({ code: 'WAL_FAILED' })
    expect(freeArenas()).toBe(before - 1)
    disk.set('ok')
    await wal.close()
    expect(freeArenas()).toBe(before)
  })
})
