import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { wasmCodec } from '../../../src/codec/bytes/wasm.js'
import { sizes } from '../../../src/common/tuning.js'
import type { Wal } from '../../../src/common/types/log.js'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { acquireArena, releaseArena } from '../../../src/file-backend/writing/arena.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { until } from '../../helpers/waiting.js'

const ALL_ARENAS = wasmCodec!.arenas.length

/** Counts the free WebAssembly arenas. All logs in a thread share them. */
function freeArenas(): number {
  const acquired = [acquireArena(sizes.arenaBytes)]
  while (acquired.at(-1)!.address >= 0) acquired.push(acquireArena(sizes.arenaBytes))
  for (const memory of acquired) releaseArena(memory)
  return acquired.length - 1
}

/** Creates one commit in flight and two queued commits. */
function appendMany(wal: Wal<string>): Promise<unknown> {
  const entries = Array.from({ length: 3 }, () => wal.append('x'.repeat(700_000)))
  return Promise.allSettled(entries)
}

describe('with an empty pool of arenas', () => {
  /** Takes every pooled arena until the test ends. */
  function emptyPool(): void {
    const taken = Array.from({ length: ALL_ARENAS * 2 + 2 }, () => acquireArena(sizes.arenaBytes))
    onTestFinished(() => taken.forEach(releaseArena))
  }

  it('a small commit requests a small buffer', async () => {
    await using wal = await openLog()
    emptyPool()
    const allocate = vi.spyOn(Buffer, 'allocUnsafeSlow')
    const appended = wal.append('x'.repeat(100))
    const requested = allocate.mock.calls.map(([bytes]) => bytes)
    allocate.mockRestore()
    await appended
    expect(requested).toHaveLength(1)
    expect(requested[0]).toBeLessThan(sizes.arenaBytes / 100)
  })

  it('a burst of appends takes only a few commits', async () => {
    await using wal = await openLog()
    emptyPool()
    const data = Array.from({ length: 5000 }, (_, i) => `entry ${i}`)
    await Promise.all(data.map(entry => wal.append(entry)))
    expect(wal.stats().commits).toBeLessThanOrEqual(4)
    expect((await wal.getRange(1, data.length)).map(entry => entry.data)).toEqual(data)
  })
})

describe('a commit arena', () => {
  it.each([
    ['whose writes fail', { kind: 'write' }],
    ['whose syncs fail', { kind: 'sync' }],
  ] as const)('is released by a log %s', async (_what, { kind }) => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { dsync: false })
    fs.failNth(1, { error: 'EIO', filter: operation => operation.kind === kind && operation.path.endsWith('.wal') })
    await appendMany(wal)
    expect(wal.status).toBe('failed')
    await wal.close()
    expect(freeArenas()).toBe(ALL_ARENAS)
  })

  it('is released when the log is closed on a full disk', async () => {
    const fs = new SimulatedFileSystem()
    const disk = new DiskSwitch(fs)
    const wal = await openLog(fs)
    await wal.append('there is space')
    disk.set('full')
    const pending = appendMany(wal)
    await until(() => wal.status === 'paused')
    expect(freeArenas()).toBeLessThan(ALL_ARENAS)
    await wal.close()
    await pending
    expect(freeArenas()).toBe(ALL_ARENAS)
  })

  it('is not released during a write, even if the log fails', async () => {
    const fs = new SimulatedFileSystem()
    const disk = new DiskSwitch(fs)
    const clock = new ManualClock()
    const wal = await openLog(fs, { clock, dsync: false, sync: { intervalMs: 5 } })
    await wal.append('to be synced soon')
    disk.set('held')
    fs.failNth(1, { error: 'EIO', filter: ({ kind }) => kind === 'sync' })
    const written = wal.append('x')
    await until(() => disk.holdsWrite)
    clock.advance(5)
    await expect(written).rejects.toMatchObject({ code: 'WAL_FAILED' })
    expect(freeArenas()).toBe(ALL_ARENAS - 1)
    disk.set('ok')
    await wal.close()
    expect(freeArenas()).toBe(ALL_ARENAS)
  })
})
