import { readdirSync, rmSync } from 'node:fs'
import { expect, it } from 'vitest'
import { sizes } from '../../../src/common/tuning.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { SegmentFiles } from '../../../src/file-backend/reading/segment-files.js'
import type { Segment } from '../../../src/segments/model/segment.js'
import { openBytes } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const canCount = process.platform === 'linux'
if (!canCount) console.log('Open descriptors are counted on Linux only.')

it.runIf(canCount)('getSync() over many segments keeps a bounded number of files open', async () => {
  const directory = tempDirectory('files')
  const wal = await openBytes(directory, { sync: 'never', rotation: { maxEntries: 1 } })
  for (let i = 0; i < 200; i++) wal.submit(`entry ${i}`)
  await wal.sync()
  const before = readdirSync('/proc/self/fd').length
  for (let round = 0; round < 3; round++) for (let index = 1; index <= 200; index++) wal.getSync(index)
  const opened = readdirSync('/proc/self/fd').length - before
  await wal.close()
  rmSync(directory, { recursive: true })
  expect(opened).toBeLessThan(135)
})

it('a file is not evicted while it is being read', async () => {
  const fs = new SimulatedFileSystem()
  const segment = (id: number) => ({ path: `/${id}` }) as Segment
  for (let id = 0; id <= sizes.maxIdleFiles + 1; id++) fs.place(`/${id}`, Buffer.from([id]))
  const files = new SegmentFiles(fs)
  const read = files.using(segment(0), async file => {
    for (let id = 1; id <= sizes.maxIdleFiles + 1; id++) await files.using(segment(id), async () => undefined)
    const content = Buffer.alloc(1)
    return file.read(content, 0, 1, 0)
  })
  expect(await read).toBe(1)
  files.close()
})
