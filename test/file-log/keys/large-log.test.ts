import { describe, expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/testing/index.js'
import { CountingFileSystem } from '../../guard/counting-file-system.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'

describe('stats().erasureLagMs', () => {
  it('searches many deletions in the background, and only once', async () => {
    const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
    const first = await openLog(fs, { clock })
    await first.appendEntries(Array.from({ length: 6000 }, (_, i) => ({ key: `${i}`, data: 'x', deletes: 'key' })))
    await first.rotate()
    await first.close()
    clock.advance(1000)
    const counting = new CountingFileSystem(fs)
    await using wal = await openLog(counting.fileSystem, { clock })
    expect(wal.stats().erasureLagMs).toBeUndefined()
    await vi.waitFor(() => expect(wal.stats().erasureLagMs).toBe(1000), 20_000)
    counting.clear()
    wal.stats()
    expect(counting.bytes(/^read/)).toBe(0)
  })

  it('finds a deletion after a restart if keys were first used late in the segment', async () => {
    const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
    const first = await openLog(fs, { clock })
    for (let i = 0; i < 12; i++) await first.append('x'.repeat(1 << 18))
    await first.deleteKey('late', 'tombstone')
    await first.close()
    clock.advance(1000)
    await using wal = await openLog(fs, { clock })
    expect(wal.stats().erasureLagMs).not.toBe(0)
    await vi.waitFor(() => expect(wal.stats().erasureLagMs).toBe(1000), 20_000)
  })

  it('does not list the deletions that are already applied', async () => {
    const counting = new CountingFileSystem(new SimulatedFileSystem())
    await using wal = await openLog(counting.fileSystem)
    await wal.appendEntries(Array.from({ length: 6000 }, (_, i) => ({ key: `${i}`, data: 'x', deletes: 'key' })))
    await wal.append('later')
    await wal.rotate()
    await wal.compact({ upTo: 6000 })
    counting.clear()
    expect(wal.stats().erasureLagMs).toBe(0)
    expect(counting.bytes(/^read/)).toBe(0)
  })
})
