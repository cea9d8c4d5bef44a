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

describe('opening a keyed log with many segments', () => {
  async function manySegments(count: number): Promise<SimulatedFileSystem> {
    const fs = new SimulatedFileSystem()
    await using wal = await openLog(fs)
    for (let i = 0; i < count; i++) {
      await wal.append('x', { key: `${i}` })
      await wal.rotate()
    }
    return fs
  }

  it('does not wait for old key tables, and still checks versions against them', async () => {
    const bytes = []
    for (const count of [20, 40]) {
      const counting = new CountingFileSystem(await manySegments(count))
      await using wal = await openLog(counting.fileSystem)
      bytes.push(counting.bytes(/^read.*\.keys$/))
      await expect(wal.append('y', { key: '0', expectedVersion: 0 })).rejects.toMatchObject({ actual: 1 })
    }
    expect(bytes[0]).toBeGreaterThan(0)
    expect(bytes[1]).toBe(bytes[0])
  })

  it('rebuilds a missing old table, so that no append has to', async () => {
    const fs = await manySegments(20)
    const { path } = await openLog(fs).then(wal => wal.close().then(() => wal.segments()[0]!))
    await fs.unlink(path.replace('.wal', '.keys'))
    const counting = new CountingFileSystem(fs)
    await using wal = await openLog(counting.fileSystem)
    counting.clear()
    const appended = wal.append('y', { key: '0', expectedVersion: 1 })
    expect(counting.bytes(/^read.* segment/)).toBe(0)
    await appended
  })
})
