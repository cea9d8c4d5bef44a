import { describe, expect, it } from 'vitest'
import { bytes } from '../../../src/codec/encodings/encoding.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openFileLog } from '../../helpers/open-file-log.js'
import { openLog } from '../../helpers/open-log.js'

/** Reads from ten segments and returns the total size of their dense offset tables. */
async function cachedTableBytes(readCacheBytes: number): Promise<number> {
  const options = { encoding: bytes(), readCacheBytes, rotation: { maxEntries: 1000 } }
  const { log, close } = await openFileLog(options)
  const fileLog = log as unknown as FileLog<string, Buffer>
  // The full cache limit applies only after the first read by index.
  await log.committed(fileLog.writer.admission.accept('entry 1'))
  fileLog.getSync(1)
  for (let i = 2; i <= 10_000; i++) fileLog.writer.admission.accept(`entry ${i}`)
  await fileLog.writer.sync()
  for (let round = 0; round < 2; round++) {
    for (let index = 500; index < 10_000; index += 1000) {
      expect(fileLog.getSync(index).data.toString()).toBe(`entry ${index}`)
      expect((await fileLog.get(index)).data.toString()).toBe(`entry ${index}`)
    }
  }
  const sealed = fileLog.segments.filter(segment => segment.sealed)
  const total = sealed.reduce((sum, { offsets }) => sum + (offsets?.slots.byteLength ?? 0), 0)
  await close()
  return total
}

describe('readCacheBytes', () => {
  it('retains all offset tables if they fit', async () => {
    expect(await cachedTableBytes(1 << 20)).toBeGreaterThan(9 * 4000)
  })

  it('limits the total size of offset tables', async () => {
    expect(await cachedTableBytes(20_000)).toBeLessThan(15_000)
  })

  it('keeps coarser tables instead of loading index files again', async () => {
    const counting = new CountingFileSystem(new SimulatedFileSystem())
    const payload = (index: number) => `${index}`.padEnd(1100)
    const writer = await openLog(counting.fileSystem)
    for (let first = 1; first < 2000; first += 100) {
      await writer.appendBatch(Array.from({ length: 100 }, (_, i) => payload(first + i)))
      await writer.rotate()
    }
    await writer.close()
    // The 20 index files have 8,000 bytes of offsets.
    const wal = await openLog(counting.fileSystem, { readCacheBytes: 6000 })
    for (let round = 0; round < 2; round++) {
      counting.clear()
      for (let index = 1; index <= 2000; index += 33) expect((await wal.get(index)).data).toBe(payload(index))
      expect(counting.calls(/^open.*\.idx$/)).toBe(round === 0 ? 20 : 0)
    }
    await wal.close()
  })

  it('of 0 allows concurrent seeks in many segments', async () => {
    const wal = await openLog(undefined, { readCacheBytes: 0, rotation: { maxEntries: 20 } })
    for (let i = 1; i <= 200; i++) await wal.append(`entry ${i}`)
    const read = async (from: number) => {
      const { value } = await wal.replay({ from })[Symbol.asyncIterator]().next()
      return value?.data
    }
    const starts = Array.from({ length: 10 }, (_, i) => 5 + i * 20)
    expect(await Promise.all(starts.map(read))).toEqual(starts.map(from => `entry ${from}`))
    await wal.close()
  })

  it('of 0 evicts a table that came from an index file', async () => {
    const counting = new CountingFileSystem(new SimulatedFileSystem())
    const writer = await openLog(counting.fileSystem)
    for (let segment = 0; segment < 2; segment++) {
      await writer.appendBatch(Array(10).fill('x'.repeat(1000)))
      await writer.rotate()
    }
    await writer.close()

    const wal = await openLog(counting.fileSystem, { readCacheBytes: 0 })
    counting.clear()
    for (const index of [5, 15, 5]) await wal.get(index)
    expect(counting.calls(/^open.*\.idx$/)).toBe(3)
    await wal.close()
  })

  it('of 0 retains only the table in use', async () => {
    expect(await cachedTableBytes(0)).toBeLessThan(10_000)
  })
})

it('retains only the newest offset tables until an entry is read by index', async () => {
  const { log, close } = await openFileLog({ encoding: bytes(), readCacheBytes: 100_000 })
  const fileLog = log as unknown as FileLog<string, Buffer>
  const segmentsWithTables = () => fileLog.segments.filter(({ offsets }) => offsets !== undefined).map(({ id }) => id)
  const addSegments = async (count: number) => {
    for (let i = 0; i < count; i++) {
      await fileLog.rotate()
      await log.committed(fileLog.writer.admission.accept('entry'))
    }
  }
  await addSegments(6)
  const cursor = log.cursor({ live: false })
  while ((await cursor.next()) !== undefined);
  expect(segmentsWithTables()).toEqual([4, 5, 6])
  fileLog.getSync(6)
  await addSegments(2)
  expect(segmentsWithTables()).toEqual([4, 5, 6, 7, 8])
  await close()
})
