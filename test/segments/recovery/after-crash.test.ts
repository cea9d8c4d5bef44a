import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openBytes } from '../../helpers/open-log.js'
import { until } from '../../helpers/waiting.js'

/** A log whose writer was killed with five entries in its only segment. */
async function killed(): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem()
  const wal = await openBytes(fs)
  for (let i = 0; i < 5; i++) await wal.append(`${i}`)
  return fs.kill()
}

describe('the active segment of a killed writer', () => {
  it('is sealed by recovery and later deleted by retention', async () => {
    const fileSystem = await killed()
    const wal = await openBytes(fileSystem, { rotation: { maxEntries: 10 }, retention: { maxSegments: 3 } })
    expect(wal.recoveryReport.clean).toBe(false)
    expect(wal.segments().map(({ sealed }) => sealed)).toEqual([true, false])
    for (let i = 0; i < 200; i++) await wal.append(`${i}`)
    await until(() => wal.segments().length <= 3)
    expect(wal.firstIndex).toBeGreaterThan(170)
    await wal.close()
  })

  it('is deleted by truncateBefore() without leaving a gap', async () => {
    const fileSystem = await killed()
    const wal = await openBytes(fileSystem, { rotation: { maxEntries: 10 } })
    for (let i = 0; i < 100; i++) await wal.append(`${i}`)
    await wal.truncateBefore(90)
    const segments = wal.segments()
    const gaps = segments.slice(1).map((segment, i) => segment.firstIndex - segments[i]!.lastIndex)
    expect(new Set(gaps)).toEqual(new Set([1]))
    const files = (await fileSystem.list('/log')).filter(name => name.endsWith('.wal'))
    expect(files).toHaveLength(segments.length)
    expect(segments[0]!.lastIndex).toBeGreaterThanOrEqual(90)
    await wal.close()
  })
})

describe('bytes after the clean-shutdown offset', () => {
  it('are discarded by recovery instead of being overwritten', async () => {
    const fs = new SimulatedFileSystem()
    const closed = await openBytes(fs)
    await closed.append('one')
    await closed.close()
    const [path] = (await fs.list('/log')).filter(name => name.endsWith('.wal')).map(name => `/log/${name}`)
    fs.place(path!, Buffer.concat([fs.contents(path!), Buffer.alloc(5000, 7)]))
    const wal = await openBytes(fs)
    expect(wal.recoveryReport).toMatchObject({ clean: false, discardedBytes: expect.any(Number) })
    expect(wal.recoveryReport.discardedBytes).toBeGreaterThanOrEqual(5000)
    await wal.close()
  })
})
