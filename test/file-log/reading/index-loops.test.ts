import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { flipBit } from '../../helpers/small-log.js'
import { CountingFileSystem } from '../../system/guard/counting-file-system.js'

const track = closeAfterEach()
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

describe.each(['binary', 'ndjson'] as const)('a loop over indexes, %s', format => {
  /** A writer and a follower have both read up to entry 1,100, and hold the next ones. */
  async function setUp(damage?: string) {
    const fs = new SimulatedFileSystem()
    const counting = new CountingFileSystem(fs)
    const { fileSystem } = counting
    const wal = track(await openLog(fileSystem, { format, inlineIo: true, clock: new ManualClock() }))
    await wal.appendBatch(texts('old', 1, 3000), { key: 'person' })
    const { path } = (await wal.rotate())!
    const follower = track(await followWal(wal.directory, { fileSystem, encoding: text() }))
    if (damage) flipBit(fs, path, fs.contents(path).indexOf(damage))
    const readers = damage ? [wal] : [wal, follower]
    for (const reader of readers) for (let index = 1; index <= 1100; index++) reader.getSync(index)
    return { wal, follower, readers, counting }
  }

  it('takes few reads, and none when it is repeated', async () => {
    const { wal, counting } = await setUp()
    for (const limit of [40, 1]) {
      counting.clear()
      for (let index = 1101; index <= 3000; index++) expect(wal.getSync(index).data).toBe(`old ${index};`)
      expect(counting.calls(SEGMENT_READS)).toBeLessThan(limit)
    }
  })

  it('gives concurrent calls their own bytes', async () => {
    const { wal } = await setUp()
    const entries = await Promise.all(Array.from({ length: 900 }, (_, i) => wal.get(1101 + i)))
    expect(entries.map(({ data }) => data)).toEqual(texts('old', 1101, 2000))
  })

  it.each([1100, 1105])('returns no entry that truncateAfter(%i) has removed', async last => {
    const { wal, follower, readers } = await setUp()
    await wal.truncateAfter(last)
    await wal.appendBatch(texts('new', last + 1, 1110))
    await wal.rotate()
    await follower.catchUp()
    for (const reader of readers)
      for (let index = 1101; index <= 1110; index++)
        expect(reader.getSync(index).data).toBe(`${index > last ? 'new' : 'old'} ${index};`)
  })

  it.runIf(format === 'binary')('returns no erased entry', async () => {
    const { wal, follower, readers } = await setUp()
    await wal.deleteKey('person', 'deleted')
    await wal.compact()
    await follower.catchUp()
    for (const reader of readers)
      expect(() => reader.getSync(1101)).toThrow(expect.objectContaining({ code: 'WAL_ERASED' }))
  })

  it('fails for a corrupt entry, and for no other', async () => {
    const { wal } = await setUp('old 1101;')
    expect(() => wal.getSync(1101)).toThrow(expect.objectContaining({ code: 'WAL_CORRUPT' }))
    expect(wal.getSync(1102).data).toBe('old 1102;')
  })
})

it('reports a length that does not fit in 31 bits as corruption', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await wal.appendBatch(texts('old', 1, 3))
  const { path } = (await wal.rotate())!
  flipBit(fs, path, fs.contents(path).indexOf('old 2;') - 25, 7)
  expect(() => wal.getSync(2)).toThrow(expect.objectContaining({ code: 'WAL_CORRUPT' }))
})
