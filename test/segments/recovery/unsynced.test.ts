import { describe, expect, it } from 'vitest'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openBytes } from '../../helpers/open-log.js'
import { flipBit, readAll, segmentsIn } from '../../helpers/small-log.js'

const formats = ['binary', 'ndjson'] as const
/** The interval is too long to elapse during a test. */
const UNSYNCED: WalOptions = { sync: { intervalMs: 600_000 } }

/** The disk of a writer that was killed after five unsynced commits. */
async function killedUnsynced(format: (typeof formats)[number]): Promise<{ fs: SimulatedFileSystem; path: string }> {
  const fs = new SimulatedFileSystem()
  const wal = await openBytes(fs, { ...UNSYNCED, format })
  for (let n = 1; n <= 5; n++) await wal.append(`"entry ${n}"`)
  expect([wal.committedIndex, wal.durableIndex]).toEqual([5, 0])
  const killed = fs.kill()
  const [path = ''] = await segmentsIn(killed)
  return { fs: killed, path }
}

const dataOf = async (fs: SimulatedFileSystem) => {
  const wal = await openBytes(fs, { dsync: false })
  return { wal, data: (await readAll(wal)).map(({ data }) => data) }
}

describe.each(formats)('unsynced commits with format %s', format => {
  it('are discarded from the first invalid one, even if valid ones follow', async () => {
    const { fs, path } = await killedUnsynced(format)
    flipBit(fs, path, fs.contents(path).indexOf('entry 3'))
    const { wal, data } = await dataOf(fs)
    expect(data).toEqual(['"entry 1"', '"entry 2"'])
    expect(wal.recoveryReport).toMatchObject({
      clean: false,
      discardedFromIndex: 3,
      tornSegmentPath: path,
      copiedEntries: 2,
    })
    // The discarded data stays available for inspection until the next open.
    expect(String(fs.contents(path))).toContain('entry 5')
    expect(await wal.append('"instead of 3"')).toBe(3)
    await wal.close()
    const again = await dataOf(fs)
    expect(again.data).toEqual(['"entry 1"', '"entry 2"', '"instead of 3"'])
  })

  it.each(['nobody', 'next-sync'] as const)(
    'survive a failed writeback (reported: %s) because recovery copies them from the page cache',
    async reported => {
      const { fs, path } = await killedUnsynced(format)
      fs.failWriteBack(path, { reported })
      const { wal, data } = await dataOf(fs)
      expect(data).toHaveLength(5)
      expect(wal.durableIndex).toBe(5)
      const after = await dataOf(fs.crash({ seed: 0 }))
      expect(after.data).toEqual(data)
    },
  )

  it('are lost if power fails after a failed writeback and before recovery', async () => {
    const { fs, path } = await killedUnsynced(format)
    fs.failWriteBack(path, { reported: 'nobody' })
    const after = await dataOf(fs.crash({ seed: 1 }))
    expect(after.data).toEqual([])
  })
})
