import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openLog } from '../../helpers/open-log.js'
import { CountingFileSystem } from '../../system/guard/counting-file-system.js'

const SEGMENT_READS = /^read(Sync)? segment/
const texts = (prefix: string, first: number, last: number) =>
  Array.from({ length: last - first + 1 }, (_, i) => `${prefix} ${first + i};`)

it('reads each block of a compressed segment once', async () => {
  const fs = new SimulatedFileSystem()
  const writer = await openLog(fs, { compression: 'gzip' })
  await writer.appendBatch(texts('old', 1, 1000))
  const { path } = (await writer.rotate())!
  await expect.poll(() => fs.contents(path)[0]).toBe(0x1f)
  await writer.close()

  const counting = new CountingFileSystem(fs)
  const wal = await openLog(counting.fileSystem)
  wal.getSync(1)
  counting.clear()
  for (let index = 2; index <= 1000; index++) expect(wal.getSync(index).data).toBe(`old ${index};`)
  expect(counting.bytes(SEGMENT_READS)).toBeLessThan(fs.contents(path).length)
  await wal.close()
})
