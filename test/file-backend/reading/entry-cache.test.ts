import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { Window } from '../../../src/codec/bytes/memory.js'
import type { CompleteEntry } from '../../../src/common/keys.js'
import type { Entry, EntryMetadata } from '../../../src/common/types/entries.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { EntryCache } from '../../../src/file-backend/reading/entry-cache.js'
import { OffsetTables } from '../../../src/file-backend/reading/offset-tables.js'
import { followWal, json, text } from '../../../src/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openBytes, openLog } from '../../helpers/open-log.js'
import { flipBit, segmentsIn } from '../../helpers/small-log.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { until } from '../../helpers/waiting.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

useTuning({ cachePageBytes: 1024 })
const track = closeAfterEach()
const range = (from: number, to: number) => Array.from({ length: to - from + 1 }, (_, i) => from + i)

describe('EntryCache', () => {
  const stored = (index: number) => new Uint8Array(130 + (index % 100)).fill(index % 251)
  const format = {
    readEntry: ({ bytes }: Window, position: number, index: number) =>
      ({ data: new Uint8Array(bytes.subarray(position, position + stored(index).length)) }) as CompleteEntry<Buffer>,
  }
  const cachedOf = (cache: EntryCache, indexes: number[]) => indexes.filter(index => cache.find(index) !== undefined)

  it.each([1, 2 ** 32 - 300, 2 ** 53 - 1000])('keeps the newest entries within its limit, from index %d', first => {
    const cache = new EntryCache(format, () => 20_000)
    expect(cache.bytes).toBe(0)
    const indexes = range(first, first + 500)
    for (const index of indexes) {
      cache.add(index, stored(index))
      expect(cache.bytes).toBeLessThanOrEqual(20_000)
    }
    const cached = cachedOf(cache, indexes)
    expect(cached.length).toBeGreaterThan(60)
    expect(cached).toEqual(indexes.slice(-cached.length))
    for (const index of cached) expect(cache.find(index)!.data).toEqual(stored(index))
  })

  it('does not bring back evicted entries when its table grows', () => {
    const cache = new EntryCache(format, () => Infinity)
    for (const index of range(1, 50)) cache.add(index, stored(index))
    cache.evict(11, 40)
    for (const index of range(51, 500)) cache.add(index, stored(index))
    expect(cachedOf(cache, range(1, 500))).toEqual([...range(1, 10), ...range(41, 500)])
    cache.evict(2, 2 ** 50)
    expect(cachedOf(cache, range(1, 500))).toEqual([1])
  })

  it('keeps its entries when its table grows', () => {
    const cache = new EntryCache(format, () => Infinity)
    const indexes = range(1001, 1500)
    for (const index of indexes) cache.add(index, stored(index))
    expect(cachedOf(cache, indexes)).toEqual(indexes)
  })

  it('ignores an entry that is larger than a quarter of a page', () => {
    const cache = new EntryCache(format, () => Infinity)
    cache.add(1, new Uint8Array(256))
    cache.add(2, new Uint8Array(257))
    cache.add(3, new Uint8Array(2000))
    expect(cachedOf(cache, [1, 2, 3])).toEqual([1])
  })

  it('gives up its memory when the limit decreases', () => {
    let maxBytes = 50_000
    const cache = new EntryCache(format, () => maxBytes)
    for (const limit of [10_000, 2100, 1000, 0, -1]) {
      for (const index of range(1, 500)) cache.add(index, stored(index))
      maxBytes = limit
      cache.trim()
      expect(cache.bytes).toBeLessThanOrEqual(Math.max(0, limit))
    }
  })
})

describe.each(['binary', 'ndjson'] as const)('cached reads, %s', format => {
  /** A log of 20 entries, which a writer and a follower have both cached. */
  async function setUp(options: LogOptions = {}) {
    const fs = new SimulatedFileSystem()
    const counting = new CountingFileSystem(fs)
    const { fileSystem } = counting
    const wal = track(await openLog(fileSystem, { format, inlineIo: true, clock: new ManualClock(), ...options }))
    await wal.appendEntries(range(1, 20).map(index => ({ data: `old ${index}`, key: `key-${index % 2}` })))
    await wal.rotate()
    const follower = track(await followWal(directory, { fileSystem, encoding: text(), inlineIo: true }))
    for (const reader of [wal, follower]) for (const index of range(1, 20)) reader.getSync(index)
    const readsOf = async (read: () => unknown) => {
      counting.clear()
      await read()
      return counting.calls(/^read(Sync)? segment/)
    }
    return { fs, wal, follower, readsOf }
  }

  it('need no I/O, by index or by key', async () => {
    const { wal, readsOf } = await setUp()
    const read = async () => {
      expect([wal.getSync(3), await wal.get(4)]).toMatchObject([{ data: 'old 3' }, { data: 'old 4' }])
      expect(await wal.replay({ key: 'key-1' }).toArray()).toHaveLength(10)
    }
    await wal.version('key-1')
    expect(await readsOf(read)).toBe(0)
  })

  it('are disabled by readCacheBytes: 0', async () => {
    const { wal, readsOf } = await setUp({ readCacheBytes: 0 })
    expect(await readsOf(() => wal.getSync(3))).toBe(1)
  })

  it('let the event loop run', async () => {
    const { wal } = await setUp()
    let hasRun = false
    void nextTurn().then(() => (hasRun = true))
    for (let i = 0; i < 5000 && !hasRun; i++) await wal.getMany([1])
    expect(hasRun).toBe(true)
  })

  it.each(['truncateAfter', 'reset'] as const)('return the new entry after %s()', async method => {
    const { wal, follower } = await setUp()
    await (method === 'reset' ? wal.reset(11) : wal.truncateAfter(10))
    await wal.appendBatch(range(11, 20).map(index => `new ${index}`))
    await wal.rotate()
    await follower.catchUp()
    for (const reader of [wal, follower])
      for (const index of range(11, 20)) expect(reader.getSync(index).data).toBe(`new ${index}`)
  })

  it.runIf(format === 'binary')('do not return an erased entry', async () => {
    const { wal, follower } = await setUp()
    await wal.deleteKey('key-1', 'deleted')
    await wal.compact()
    await follower.catchUp()
    for (const reader of [wal, follower]) {
      expect(() => reader.getSync(3)).toThrow(expect.objectContaining({ code: 'WAL_ERASED' }))
      await expect(reader.get(5)).rejects.toMatchObject({ code: 'WAL_ERASED' })
      expect(reader.getSync(4).data).toBe('old 4')
    }
  })

  it.runIf(format === 'binary')(
    'do not return an erased entry that a lagging tail keeps in the tail cache',
    async () => {
      const { wal } = await setUp()
      const tail = wal.tail({ from: 'end' })
      const index = await wal.append('secret', { key: 'person' })
      await wal.deleteKey('person', 'deleted')
      await wal.compact()
      await expect(wal.get(index)).rejects.toMatchObject({ code: 'WAL_ERASED' })
      await tail.return?.()
    },
  )

  it('do not hide corruption from verify()', async () => {
    const { fs, wal } = await setUp()
    const [path] = await segmentsIn(fs)
    flipBit(fs, path!, fs.contents(path!).indexOf('old 7'))
    expect((await wal.verify()).ok).toBe(false)
  })
})

it('verifies a cached entry, and reads the file if it is damaged', async () => {
  const wal = track(await openLog())
  await wal.append('intact')
  wal.getSync(1)
  const { find } = EntryCache.prototype
  onTestFinished(() => void Object.assign(EntryCache.prototype, { find }))
  EntryCache.prototype.find = function (index) {
    find.call(this, index)!.data.fill('!')
    return find.call(this, index)
  }
  expect(wal.getSync(1).data).toBe('intact')
})

it('gives the caller no view of a cache or a read buffer', async () => {
  const binary = track(await openBytes(undefined, { inlineIo: true }))
  await binary.appendBatch(['first', 'other'])
  const held = [binary.getSync(1), binary.getSync(1), await binary.get(1)]
  binary.getSync(1).data.fill(0)
  binary.getSync(2)
  expect([...held, binary.getSync(1)].map(({ data }) => String(data))).toEqual(Array(4).fill('first'))

  const upcast = (_: unknown, entry: EntryMetadata) => (entry as Entry<unknown>).data ?? 'no bytes'
  const decoded = track(await openLog(undefined, { encoding: json({ upcast }) }))
  await decoded.append(1)
  expect([decoded.getSync(1).data, decoded.getSync(1).data]).toEqual(['no bytes', 'no bytes'])
})

it('gives each get() of a cached binary entry its own payload', async () => {
  const wal = track(await openBytes(undefined, { inlineIo: true, clock: new ManualClock() }))
  await wal.append('first')
  wal.getSync(1)

  const [kept, modified] = [await wal.get(1), await wal.get(1)]
  modified.data.fill(0)
  expect(String(kept.data)).toBe('first')
})

it('does not cache an entry whose read completes after it was truncated', async () => {
  const reads = new WatchedReads(new SimulatedFileSystem())
  const wal = track(await openLog(reads.fileSystem, { inlineIo: false }))
  await wal.appendBatch(['kept', 'old'])

  reads.hold()
  const overtaken = wal.get(2).catch(() => undefined)
  await until(() => reads.pending === 1)
  const finishRead = reads.holdOnlyPending()
  await wal.truncateAfter(1)
  await wal.append('new')
  finishRead()
  await overtaken

  expect(wal.getSync(2).data).toBe('new')
})

it('shares readCacheBytes with the offset tables', async () => {
  const add = vi.spyOn(EntryCache.prototype, 'add')
  const locate = vi.spyOn(OffsetTables.prototype, 'locate')
  onTestFinished(() => void vi.restoreAllMocks())
  const readCacheBytes = 80_000
  const wal = track(await openLog(undefined, { readCacheBytes }))
  const addSegments = async () => {
    for (let segment = 0; segment < 4; segment++) {
      await wal.appendBatch(Array(250).fill('x'.repeat(100)))
      await wal.rotate()
    }
  }

  await addSegments()
  for (const index of range(1, 1000)) wal.getSync(index)

  const entries = add.mock.contexts.at(-1) as EntryCache
  const tables = locate.mock.contexts.at(-1) as OffsetTables
  expect(Math.min(entries.bytes, tables.bytes)).toBeGreaterThan(4000)
  // A quarter is set aside for the tail cache.
  expect(entries.bytes + tables.bytes).toBeLessThanOrEqual(readCacheBytes * 0.75)

  const tableBytesBefore = tables.bytes
  await addSegments()
  expect(tables.bytes).toBeGreaterThan(tableBytesBefore)
  expect(entries.bytes + tables.bytes).toBeLessThanOrEqual(readCacheBytes * 0.75)
})
