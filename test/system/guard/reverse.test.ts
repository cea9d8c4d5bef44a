import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { bytes } from '../../../src/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

it('reverse replay reads less than 1.6 times the size of the log', async () => {
  const root = tempDirectory('reverse')
  onTestFinished(() => rmSync(root, { recursive: true }))
  const counting = new CountingFileSystem()
  const { fileSystem } = counting
  const wal = await openLog(fileSystem, {
    directory: join(root, 'log'),
    encoding: bytes(),
    sync: 'never',
    segmentMaxBytes: 4 << 20,
  })
  for (let n = 0; n < 60; n++) await wal.appendBatch(Array.from({ length: 1000 }, () => Buffer.alloc(200, n)))
  await wal.sync()
  counting.clear()
  let count = 0
  for await (const chunk of wal.replay({ reverse: true }).chunks()) count += chunk.length
  expect(count).toBe(60_000)
  // Taken before stats(), whose first call searches the newest segments for deletions.
  const [bytesRead, reads, calls] = [counting.bytes(/^read/), counting.calls(/^read/), counting.toString()]
  expect(bytesRead, calls).toBeLessThan(1.6 * wal.stats().usedBytes)
  expect(reads, calls).toBeLessThan(300)
  await wal.close()
})
