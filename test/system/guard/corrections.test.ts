import { pipeline } from 'node:stream/promises'
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json } from '../../../src/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openLog } from '../../helpers/open-log.js'

const ROWS = 1000
const CORRECTIONS = ROWS / 10

/** Imports an export in which every tenth row has this revision. Returns the reads of segments that the stream has made. */
async function importExport(fs: SimulatedFileSystem, revision: number) {
  const rows = Array.from({ length: ROWS }, (_, n) => ({ id: `row-${n}`, revision: n % 10 === 0 ? revision : 1 }))
  const counting = new CountingFileSystem(fs)
  await using wal = await openLog(counting.fileSystem, { encoding: json<(typeof rows)[number]>() })
  await wal.version('row-0')
  await wal.rotate()
  counting.clear()
  await pipeline(rows, wal.writable({ uniqueBy: row => row.id, newestBy: row => row.revision }))
  const reads = /^read.* segment$/
  return { lastIndex: wal.lastIndex, reads: counting.calls(reads), bytes: counting.bytes(reads) }
}

it('an export in its earlier order reads each stored row about once, although some are corrected', async () => {
  const fs = new SimulatedFileSystem()
  await importExport(fs, 1)
  const { lastIndex, reads, bytes } = await importExport(fs, 2)
  expect(lastIndex).toBe(ROWS + CORRECTIONS)
  expect(reads).toBeGreaterThan(0)
  expect(reads).toBeLessThan(CORRECTIONS / 4)
  expect(bytes).toBeLessThan(300 * ROWS)
})

it('a rerun reads only once more for each row that was corrected earlier', async () => {
  const fs = new SimulatedFileSystem()
  await importExport(fs, 1)
  await importExport(fs, 2)
  const { lastIndex, reads } = await importExport(fs, 2)
  expect(lastIndex).toBe(ROWS + CORRECTIONS)
  expect(reads).toBeLessThan(1.25 * CORRECTIONS)
})
