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

it('reverse replay of a key prefix decodes only a few megabytes ahead', async () => {
  const MATCHES = 400
  const payload = Buffer.alloc(100_000)
  let decoded = 0
  const encoding = { name: 'bytes', encode: (data: Buffer) => data, decode: () => ++decoded }
  await using wal = await openLog(undefined, { encoding, sync: 'never' })
  const others = Array.from({ length: 19 }, () => ({ data: Buffer.alloc(1), key: 'other' }))
  for (let n = 0; n < MATCHES; n++) {
    await wal.appendEntries([...others, { data: payload, key: `wanted-${n}` }])
    // A key table is asked only for a range that is much of its segment.
    if (n % 5 === 4) await wal.rotate()
  }

  decoded = 0
  let mostAtOnce = 0
  let delivered = 0
  for await (const _ of wal.replay({ reverse: true, keyPrefix: 'wanted' })) {
    mostAtOnce = Math.max(mostAtOnce, decoded)
    decoded = 0
    delivered++
  }
  expect(delivered).toBe(MATCHES)
  expect(mostAtOnce).toBeLessThan(MATCHES / 4)
})
