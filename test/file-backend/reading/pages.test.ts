import { describe, expect, test, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, text } from '../../../src/index.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { WatchedReads } from '../../helpers/watched-reads.js'

/** Writes 300 entries in commits of three, and returns the path of their sealed segment. */
async function fill(fs: SimulatedFileSystem, text: string): Promise<string> {
  await using wal = await openLog(fs)
  for (let i = 0; i < 100; i++) await wal.appendBatch(Array(3).fill(text.padEnd(1000)))
  await wal.rotate()
  return wal.segments().at(-2)!.path
}

test('a page reads nothing ahead, and the newest entry is decoded alone', async () => {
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

describe.each(['writer', 'follower'])('a reverse page of a %s', role => {
  async function openWatched(fs: SimulatedFileSystem) {
    const watched = new WatchedReads(fs)
    const decode = vi.fn((bytes: Uint8Array) => bytes.length)
    const encoding = { name: 'text', encode: (text: string) => Buffer.from(text), decode }
    const { fileSystem } = watched
    const log = await (role === 'writer'
      ? openLog(fileSystem, { encoding })
      : followWal(directory, { fileSystem, encoding }))
    return { log, watched, decode }
  }

  async function fillLarge(fs: SimulatedFileSystem, text: string): Promise<string> {
    await using wal = await openLog(fs)
    for (let i = 0; i < 80; i++) await wal.append(text.padEnd(50_000))
    await wal.rotate()
    return wal.segments().at(-2)!.path
  }

  test.each([70, 80])('to %i decodes only its entries, and reads few other large ones', async to => {
    const fs = new SimulatedFileSystem()
    await fillLarge(fs, 'entry')
    const { log, watched, decode } = await openWatched(fs)
    await using _ = log
    await log.get(to)
    watched.reads = []
    decode.mockClear()
    const page = await log.replay({ reverse: true, to, limit: 3 }).toArray()
    expect(page.map(({ index }) => index)).toEqual([to, to - 1, to - 2])
    expect(decode).toHaveBeenCalledTimes(3)
    expect(watched.bytes).toBeLessThan(15 * 50_000)
  })

  test('verifies the link from its first large entry to the commit before it', async () => {
    const fs = new SimulatedFileSystem()
    await (await openLog(fs)).close()
    const copy = fs.killImage({ seed: 0 })
    const path = await fillLarge(fs, 'fresh')
    const stale = copy.contents(await fillLarge(copy, 'stale'))
    const starts = [...stale.toString('latin1').matchAll(/stale/g)].map(({ index }) => index)
    // Both ends lie in padding. Entries 68 to 72 are stale, and their commits link to each other.
    const bytes = fs.contents(path)
    stale.copy(bytes, starts[66]! + 100, starts[66]! + 100, starts[71]! + 100)
    fs.place(path, bytes)

    const { log } = await openWatched(fs)
    await using _ = log
    await Promise.allSettled([log.replay({ reverse: true, to: 70, limit: 3 }).toArray()])
    expect(health(log).ok).toBe(false)
  })

  test('crosses thousands of erased entries in a few reads', async () => {
    const fs = new SimulatedFileSystem()
    {
      await using wal = await openLog(fs)
      await wal.append('kept')
      await wal.appendBatch(Array(5000).fill('gone'), { key: 'gone' })
      await wal.deleteKey('gone', '')
      await wal.compact()
    }
    const { log, watched } = await openWatched(fs)
    await using _ = log
    watched.reads = []
    expect(await log.replay({ reverse: true, to: 5001, limit: 1 }).toArray()).toMatchObject([{ index: 1 }])
    expect(watched.reads.length).toBeLessThan(100)
  })
})

/** Opens a log with bytes from a diverged copy, from inside entry `index` on. Each stale entry has a valid checksum. */
async function openWithStaleBytes(index: number, length: number) {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs)).close()
  const copy = fs.killImage({ seed: 0 })
  const path = await fill(fs, 'fresh')
  const bytes = fs.contents(path)
  const stale = copy.contents(await fill(copy, 'stale'))
  const start = [...stale.toString('latin1').matchAll(/stale/g)][index - 1]!.index + 100
  stale.copy(bytes, start, start, start + length)
  fs.place(path, bytes)
  return openLog(fs)
}

test.each([4096, 65_536])('paging reports %i stale bytes, and returns no stale entry', async length => {
  await using wal = await openWithStaleBytes(151, length)
  async function readPages() {
    for (let from = 1; from <= wal.lastIndex; from += 20)
      for await (const { data } of wal.replay({ from, limit: 20 })) expect(data).toContain('fresh')
  }
  await expect(readPages()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
})

test.each([160, 300])('a reverse page that starts at entry %i reports stale bytes', async to => {
  await using wal = await openWithStaleBytes(to - 9, 4096)
  await expect(wal.replay({ reverse: true, to, limit: 20 }).toArray()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
})

/** Opens a writer and a follower, and replaces the active segment with that of a diverged copy, from the commit of entry `index` on. */
async function openWithStaleEnd(index: number) {
  async function write(fs: SimulatedFileSystem, text: string) {
    const wal = await openLog(fs)
    const starts: number[] = []
    for (let commit = 0; commit < 12; commit++) {
      starts.push(wal.segments().at(-1)!.bytes)
      await wal.append(text)
    }
    return { wal, start: starts[index - 1]!, path: wal.segments().at(-1)!.path }
  }
  const fs = new SimulatedFileSystem()
  await (await openLog(fs)).close()
  const copy = fs.killImage({ seed: 0 })
  await (await write(copy, 'stale')).wal.close()
  const { wal, start, path } = await write(fs, 'fresh')
  const follower = await followWal(wal.directory, { fileSystem: fs, encoding: text() })
  await follower.get(12) // It now knows each commit's offset, and need not scan from the start.
  const bytes = fs.contents(path)
  copy.contents(path).copy(bytes, start, start)
  fs.place(path, bytes)
  return { wal, follower }
}

test.each([1, 10, 12])('a writer refuses its newest entry if the commits are stale from entry %i on', async index => {
  const opened = await openWithStaleEnd(index)
  await using wal = opened.wal
  await using _ = opened.follower
  await expect(wal.replay({ reverse: true, limit: 1 }).toArray()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  expect(health(wal).ok).toBe(false)

  // A short range verifies only single entries, so it depends on what the failed read has found.
  await wal.append('fresh')
  await expect(wal.replay({ from: 12, to: 12 }).toArray()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
})

test('a follower that reads its newest entry notices that stale commits do not link to the earlier ones', async () => {
  const opened = await openWithStaleEnd(10)
  await using _ = opened.wal
  await using follower = opened.follower
  expect(health(follower).ok).toBe(true)
  await Promise.allSettled([follower.replay({ reverse: true, limit: 1 }).toArray()])
  expect(health(follower).ok).toBe(false)
})
