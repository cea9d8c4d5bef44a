import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openLog } from '../../helpers/open-log.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

it('get() does not rescan a segment after truncateAfter()', async () => {
  const watched = new WatchedReads(new SimulatedFileSystem())
  const wal = await openLog(watched.fileSystem)
  await wal.appendBatch(Array.from({ length: 500 }, (_, i) => `${i + 1}:`.padEnd(400, 'x')))
  await wal.truncateAfter(450)
  watched.reads = []
  expect((await wal.get(300)).data).toMatch(/^300:/)
  expect((await wal.get(450)).data).toMatch(/^450:/)
  expect(watched.bytes).toBeLessThan(50_000)
  await wal.append('451')
  expect(wal.getSync(451).data).toBe('451')
  await wal.close()
})
