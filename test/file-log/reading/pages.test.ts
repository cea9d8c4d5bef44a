import { expect, test } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { openLog } from '../../helpers/open-log.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

/** Writes 300 entries in commits of three, and returns the path of their sealed segment. */
async function fill(fs: SimulatedFileSystem, text: string): Promise<string> {
  await using wal = await openLog(fs)
  for (let i = 0; i < 100; i++) await wal.appendBatch(Array(3).fill(text.padEnd(1000)))
  await wal.rotate()
  return wal.segments().at(-2)!.path
}

test('a page reads nothing ahead, and a reverse one decodes only its entries', async () => {
  const fs = new SimulatedFileSystem()
  await fill(fs, 'entry')
  const watched = new WatchedReads(fs)
  let decoded = 0
  const encoding = { name: 'text', encode: (text: string) => Buffer.from(text), decode: () => ++decoded }
  await using wal = await openLog(watched.fileSystem, { encoding })
  watched.reads = []
  expect(await wal.replay({ limit: 20 }).toArray()).toHaveLength(20)
  expect(watched.reads).toHaveLength(1)

  decoded = 0
  expect(await wal.replay({ reverse: true, limit: 1 }).toArray()).toMatchObject([{ index: 300, data: 1 }])
})

test('a page reports a block from a diverged copy, although each of its entries is valid', async () => {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs)).close()
  const copy = fs.killImage({ seed: 0 })
  const path = await fill(fs, 'fresh')
  const bytes = fs.contents(path)
  const stale = copy.contents(await fill(copy, 'stale'))
  const start = stale.indexOf('stale', bytes.length >> 1) + 100
  stale.copy(bytes, start, start, start + 4096)
  fs.place(path, bytes)

  await using wal = await openLog(fs)
  await expect(wal.replay({ from: 140, limit: 20 }).toArray()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
})
