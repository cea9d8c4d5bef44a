import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem, type SimulatedOperation } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const track = closeAfterEach(() => undefined) // One test fails its writer.

/** An idle writer that has failed to publish its only entry for three seconds. */
async function failWatermark() {
  const [fs, clock, { logger, lines }] = [new SimulatedFileSystem(), new ManualClock(), fakeLogger()]
  const wal = track(await openLog(fs, { clock, logger }))
  const disk = { isFull: true, writes: 0 }
  const filter = ({ kind, path }: SimulatedOperation) => {
    if (kind !== 'write' || !path.endsWith('/watermark')) return false
    disk.writes++
    return disk.isFull
  }
  fs.failNth(1, { error: 'ENOSPC', filter, sticky: true })

  /** Resolves with the number of attempts to write the watermark. */
  async function idle(): Promise<number> {
    disk.writes = 0
    for (let second = 0; second < 3; second++) {
      clock.advance(1000)
      await turns()
    }
    return disk.writes
  }

  await wal.append('first')
  expect(await idle()).toBe(3)
  return { fs, clock, wal, disk, lines, idle }
}

describe('a failed write of the watermark', () => {
  it('is repeated until it succeeds, and logged once', async () => {
    const { fs, disk, lines, idle } = await failWatermark()
    disk.isFull = false
    expect(await idle()).toBe(1)
    expect(track(await followWal(directory, { fileSystem: fs, encoding: text() })).lastIndex).toBe(1)
    expect(lines.filter(({ level }) => level === 'warn')).toHaveLength(1)
  })

  it('is not repeated after close()', async () => {
    const { clock, wal, idle } = await failWatermark()
    clock.advance(1000)
    await wal.close()
    expect(clock.delays()).toEqual([])
    expect(await idle()).toBe(0)
  })

  it('is not repeated once the writer has lost its log', async () => {
    const { fs, wal, idle } = await failWatermark()
    await fs.unlink(`${directory}/manifest`)
    expect(await idle()).toBe(0)
    expect(wal.status).toBe('failed')
  })
})
