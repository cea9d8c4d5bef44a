/* A loop over getSync() reads ahead into the entry cache. test/system/fuzz has the random tests of such loops. */
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { bytes, followWal, text, type WalFollower } from '../../../src/index.js'
import { isGzip } from '../../helpers/compressed.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { flipBit } from '../../helpers/small-log.js'

const track = closeAfterEach()
const READS = /^read/
const COUNT = 1000

const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, i) => first + i)
const texts = (prefix: string, first: number, last: number) => range(first, last).map(index => `${prefix} ${index};`)
const withCode = (code: string) => expect.objectContaining({ code })

function loop<T>(log: WalFollower<T>, first: number, last: number): T[] {
  return range(first, last).map(index => log.getSync(index).data)
}

/** A reopened log with one sealed segment, whose offsets come from its index file. Only entry 1 has been read. */
async function reopened(options: LogOptions = {}) {
  const fs = new SimulatedFileSystem()
  const writer = await openLog(fs, options)
  await writer.appendBatch(texts('old', 1, COUNT), { key: 'person' })
  const { path } = (await writer.rotate())!
  if (options.compression) await expect.poll(() => isGzip(fs.contents(path)), { timeout: 60_000 }).toBe(true)
  await writer.close()

  const counting = new CountingFileSystem(fs)
  const wal = track(await openLog(counting.fileSystem, options))
  wal.getSync(1)
  counting.clear()
  return { fs, path, wal, counting }
}

describe.each<LogOptions>([{}, { format: 'ndjson' }, { compression: 'gzip' }])('a loop over indexes, %j', options => {
  /** The writer and a follower have both read up to entry 100, and have cached the next ones. */
  async function midLoop() {
    const { fs, wal } = await reopened(options)
    const follower = track(await followWal(directory, { fileSystem: fs, encoding: text() }))
    const readers = [wal, follower]
    for (const reader of readers) loop(reader, 1, 100)
    return { wal, follower, readers }
  }

  it('takes few reads, and leaves its entries cached for later lookups', async () => {
    const { wal, counting } = await reopened(options)
    expect(loop(wal, 1, COUNT)).toEqual(texts('old', 1, COUNT))
    expect(counting.calls(READS)).toBeGreaterThan(0)
    expect(counting.calls(READS)).toBeLessThan(60)

    counting.clear()
    for (const i of range(1, COUNT)) wal.getSync(((i * 7919) % COUNT) + 1)
    expect(counting.calls(READS)).toBe(0)
  })

  it.each([
    ['truncateAfter', 100],
    ['truncateAfter', 105],
    ['reset', 101],
  ] as const)('returns no entry that %s(%i) has removed', async (method, index) => {
    const { wal, follower, readers } = await midLoop()
    await wal[method](index)
    const kept = wal.lastIndex
    await wal.appendBatch(texts('new', kept + 1, 200))
    await follower.catchUp()
    for (const reader of readers)
      expect(loop(reader, 101, 200)).toEqual([...texts('old', 101, kept), ...texts('new', kept + 1, 200)])
  })

  it('keeps nothing that it has read ahead during a truncation', async () => {
    const { wal } = await reopened(options)
    const truncation = wal.truncateAfter(105)
    expect(loop(wal, 1, 100)).toEqual(texts('old', 1, 100))
    await truncation
    await wal.appendBatch(texts('new', 106, 200))
    expect(loop(wal, 101, 200)).toEqual([...texts('old', 101, 105), ...texts('new', 106, 200)])
  })

  it('continues during and after a rotation', async () => {
    const wal = track(await openLog(new SimulatedFileSystem(), options))
    await wal.appendBatch(texts('old', 1, 200))
    const rotation = wal.rotate()
    expect(loop(wal, 1, 100)).toEqual(texts('old', 1, 100))
    await rotation
    await wal.appendBatch(texts('old', 201, 300))
    expect(loop(wal, 101, 300)).toEqual(texts('old', 101, 300))
  })

  it.skipIf(options.format === 'ndjson')('returns no erased entry', async () => {
    const { wal, follower, readers } = await midLoop()
    await wal.deleteKey('person', 'deleted')
    await wal.compact()
    await follower.catchUp()
    for (const reader of readers) expect(() => reader.getSync(101)).toThrow(withCode('WAL_ERASED'))
  })

  it('continues into the active segment, up to the last commit', async () => {
    const { wal } = await midLoop()
    await wal.appendBatch(texts('old', COUNT + 1, COUNT + 5))
    const appended = wal.append('new')
    expect(loop(wal, 101, COUNT + 5)).toEqual(texts('old', 101, COUNT + 5))
    expect(() => wal.getSync(COUNT + 6)).toThrow(withCode('WAL_INDEX_OUT_OF_RANGE'))
    expect(wal.getSync(await appended).data).toBe('new')
  })
})

it.each([undefined, 0])('reads each compressed block once, with readCacheBytes %s', async readCacheBytes => {
  const { fs, path, wal, counting } = await reopened({ compression: 'gzip', readCacheBytes })
  loop(wal, 1, COUNT)
  expect(counting.bytes(READS)).toBeLessThan(fs.contents(path).length)
})

it.each([
  ['a page of 20 entries', 20, undefined],
  ['a log without a cache', 200, 0],
])('does not read ahead for %s', async (_, count, readCacheBytes) => {
  const [forward, backward] = [await reopened({ readCacheBytes }), await reopened({ readCacheBytes })]
  loop(forward.wal, 101, 100 + count)
  for (const index of range(101, 100 + count).reverse()) backward.wal.getSync(index)
  expect(forward.counting.bytes(READS)).toBe(backward.counting.bytes(READS))
})

it('gives each payload its own memory while the loops of two logs take turns', async () => {
  const { fs } = await reopened()
  const follower = track(await followWal(directory, { fileSystem: fs, encoding: bytes() }))
  const other = track(await openLog())
  await other.appendBatch(texts('two', 1, 200))

  const payloads = range(1, 200).map(index => {
    expect(other.getSync(index).data).toBe(`two ${index};`)
    return follower.getSync(index).data
  })
  expect(payloads.map(String)).toEqual(texts('old', 1, 200))
  expect(new Set(payloads.map(({ buffer }) => buffer)).size).toBe(200)
})

it('tolerates a decoder that reads another log and then wipes its input', async () => {
  const { fs, wal } = await reopened()
  let otherIndex = 500
  function decode(stored: Uint8Array): string {
    wal.getSync(otherIndex++)
    const value = Buffer.from(stored).toString()
    new Uint8Array(stored.buffer).fill(0)
    return value
  }

  const { name, encode } = text()
  const follower = track(await followWal(directory, { fileSystem: fs, encoding: { name, encode, decode } }))
  expect(loop(follower, 1, 200)).toEqual(texts('old', 1, 200))
})

describe('beside corruption', () => {
  it.each(['binary', 'ndjson'] as const)('a loop fails only for the corrupt entry, in %s', async format => {
    const { fs, path, wal } = await reopened({ format })
    flipBit(fs, path, fs.contents(path).indexOf('old 101;'))
    expect(loop(wal, 1, 100)).toEqual(texts('old', 1, 100))
    expect(() => wal.getSync(101)).toThrow(withCode('WAL_CORRUPT'))
    expect(loop(wal, 102, 200)).toEqual(texts('old', 102, 200))
  })

  it.each([6, 7])('bit %i of the highest byte of a length gives WAL_CORRUPT', async bit => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await wal.appendBatch(texts('old', 1, 200))
    const { path } = (await wal.rotate())!
    // The length is in bytes 4 to 7 of the 32 that precede the payload.
    flipBit(fs, path, fs.contents(path).indexOf('old 2;') - 32 + 7, bit)
    expect(() => wal.getSync(2)).toThrow(withCode('WAL_CORRUPT'))
    await expect(wal.get(2)).rejects.toThrow(withCode('WAL_CORRUPT'))
    expect(wal.getSync(3).data).toBe('old 3;')
    await wal.close()

    // The index file has only every nth offset, so entry 3 is now located by means of that length.
    const restarted = track(await openLog(fs))
    for (const index of [2, 3]) expect(() => restarted.getSync(index)).toThrow(withCode('WAL_CORRUPT'))
  })

  it('what a restarted writer has read back stays readable if an older entry becomes corrupt', async () => {
    const fs = new SimulatedFileSystem()
    const first = await openLog(fs)
    await first.appendBatch(texts('old', 1, 200))
    await first.close()

    const second = await openLog(fs)
    await second.appendBatch(texts('new', 201, 400))
    second.getSync(201)
    const { path } = second.segments()[0]!
    flipBit(fs, path, fs.contents(path).indexOf('old 100;'))
    await second.rotate()
    await second.close()

    expect(loop(track(await openLog(fs)), 201, 400)).toEqual(texts('new', 201, 400))
  })
})
