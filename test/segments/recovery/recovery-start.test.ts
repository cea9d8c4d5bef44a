import { describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'

useTuning({ recoveryStartBytes: 2048, preallocation: { afterBytes: Infinity, maxBytes: 0 } })
const track = closeAfterEach(() => undefined)

describe.each(['binary', 'ndjson'] as const)('the recovery start in the watermark, %s', format => {
  /** Runs `write`, waits for the watermark, kills the writer and recovers the log. */
  async function recoverAfter(write: (wal: Wal<string>) => Promise<unknown>) {
    const fs = new SimulatedFileSystem()
    const clock = new ManualClock()
    await write(track(await openLog(fs, { format, clock })))
    clock.advance(100)
    await nextTurn()

    const counting = new CountingFileSystem(fs.crashImage({ seed: 1 }))
    const wal = track(await openLog(counting.fileSystem))
    return { wal, scannedBytes: counting.bytes(/^readSync segment/) }
  }

  it('keeps the last term if no entry follows it', async () => {
    const { wal, scannedBytes } = await recoverAfter(async wal => {
      await wal.append('x'.repeat(60_000))
      await wal.append('x'.repeat(3000), { term: 7 })
      await wal.appendBatch([], { producer: { id: 'source', sequence: 1 } })
      await wal.append('x'.repeat(3000))
      await wal.sync()
      await wal.appendBatch([], { producer: { id: 'source', sequence: 2 } })
    })

    expect(scannedBytes).toBeLessThan(60_000)
    expect((await wal.get(await wal.append('next'))).term).toBe(7)
  })

  it('advances in a segment that is shorter than its predecessor', async () => {
    const { wal, scannedBytes } = await recoverAfter(async wal => {
      await wal.append('x'.repeat(100_000))
      await wal.append('moves the start to the end of the first entry')
      await wal.rotate()
      for (let i = 0; i < 20; i++) await wal.append('x'.repeat(3000))
    })

    expect(wal.lastIndex).toBe(22)
    expect(scannedBytes).toBeLessThan(60_000)
  })
})
