// A stale block comes from a diverged copy of the log. Its entries are valid, and only their commits show the fault.
import { describe, expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { CorruptSegments } from '../../../src/file-backend/reading/corrupt-segments.js'
import { type Entry, followWal, text, type WalError } from '../../../src/index.js'
import { withOverrides } from '../../../src/util/overrides.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

type Format = 'binary' | 'ndjson'
const COUNT = 300
const key = 'only'

/** Writes commits of three entries, and returns the path of their sealed segment. */
async function fill(fs: SimulatedFileSystem, word: string, count = COUNT): Promise<string> {
  await using wal = await openLog(fs)
  for (let first = 1; first <= count; first += 3) {
    const entries = [first, first + 1, first + 2].map(index => `${word} ${index}.`.padEnd(1000))
    await wal.appendBatch(entries, { key })
  }
  await wal.rotate()
  return wal.segments().at(-2)!.path
}

/** The block starts and ends in the padding of an entry, on which both copies agree. */
async function withStaleEntries(first: number, last: number, count = COUNT) {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs)).close()
  const copy = fs.killImage({ seed: 0 })
  const path = await fill(fs, 'fresh', count)
  const stale = copy.contents(await fill(copy, 'stale', count))
  const start = stale.indexOf(`stale ${first - 1}.`) + 100
  const end = stale.indexOf(`stale ${last}.`) + 100
  const fresh = Buffer.from(fs.contents(path))

  async function overwrite(source: Buffer): Promise<void> {
    const file = await fs.open(path, 'write')
    await file.write(source, start, end - start, start)
    await file.close()
  }
  await overwrite(stale)
  return { fs, mend: () => overwrite(fresh) }
}

async function outcomeOf(entries: AsyncIterable<Entry<string>>) {
  const outcome = { fresh: 0, stale: 0, code: 'no error' }
  try {
    for await (const { data } of entries) outcome[data.startsWith('stale') ? 'stale' : 'fresh']++
  } catch (error) {
    outcome.code = (error as WalError).code
  }
  return outcome
}

const failsAfter = (fresh: number) => ({ fresh, stale: 0, code: 'WAL_CORRUPT' })
const follow = (fileSystem: SimulatedFileSystem) => followWal(directory, { fileSystem, encoding: text() })

describe.each([
  { name: 'writer', open: (fs: SimulatedFileSystem) => openLog(fs) },
  { name: 'follower', open: follow },
])('a stale block in the commits of entries 151 to 162, on a $name', ({ open }) => {
  it.each([
    [{}, 150],
    [{ to: 170 }, 150],
    [{ reverse: true }, COUNT - 162],
    [{ key }, 150],
    [{ key, reverse: true }, COUNT - 162],
  ])('fails replay(%j) after the entries of the intact commits', async (options, count) => {
    await using log = await open((await withStaleEntries(152, 161)).fs)
    expect(await outcomeOf(log.replay(options))).toEqual(failsAfter(count))
  })

  it('fails a replay that starts at a valid commit inside the block', async () => {
    await using log = await open((await withStaleEntries(152, 161)).fs)
    expect(await outcomeOf(log.replay({ from: 154 }))).toEqual(failsAfter(0))
    expect(await log.replay({ from: 163 }).toArray()).toHaveLength(COUNT - 162)
  })

  it('fails short ranges once a replay has met it, until the file is intact again', async () => {
    const { fs, mend } = await withStaleEntries(152, 161)
    await using log = await open(fs)
    await walError(log.replay().toArray(), 'WAL_CORRUPT')
    expect(await outcomeOf(log.replay({ from: 149, to: 153 }))).toEqual(failsAfter(2))

    await mend()
    expect(await outcomeOf(log.replay({ from: 149, to: 153 }))).toEqual({ fresh: 5, stale: 0, code: 'no error' })
  })
})

it("verifies commits in a follower's retry, although the rest of its range is short", async () => {
  await using follower = await follow((await withStaleEntries(41, 41)).fs)
  expect(await outcomeOf(follower.replay({ to: 50 }))).toEqual(failsAfter(39))
})

it.each<Format>(['binary', 'ndjson'])(
  'still reads the commits between two flipped bits, in format %s',
  async format => {
    const fs = new SimulatedFileSystem()
    await (await openLog(fs, { format })).close()
    const path = await fill(fs, 'fresh')
    const bytes = fs.contents(path)
    for (const index of [152, 161]) bytes[bytes.indexOf(`fresh ${index}.`)]! ^= 1
    fs.place(path, bytes)

    await using wal = await openLog(fs)
    expect(await outcomeOf(wal.replay({ from: 154 }))).toEqual(failsAfter(6))
  },
)

/** Makes reads of `badBlock` give EIO. The caller may change that range later. */
function failReads(fs: SimulatedFileSystem, badBlock: { start: number; end: number }): void {
  const open = fs.open.bind(fs)
  fs.open = async (...args) => {
    const file = await open(...args)
    return withOverrides(file, {
      async read(buffer, offset, length, at) {
        if (at >= badBlock.end) return file.read(buffer, offset, length, at)
        if (at < badBlock.start) return file.read(buffer, offset, Math.min(length, badBlock.start - at), at)
        throw Object.assign(new Error('EIO: i/o error, read'), { code: 'EIO' })
      },
    })
  }
}

it('still reads the intact commits, and no stale one, if another block of the segment gives EIO', async () => {
  const { fs } = await withStaleEntries(152, 161)
  failReads(fs, { start: 256 << 10, end: 260 << 10 })

  await using wal = await openLog(fs)
  expect(await outcomeOf(wal.replay({ from: 100, to: 170 }))).toEqual(failsAfter(51))
  expect(await wal.replay({ to: 10 }).toArray()).toHaveLength(10)
  expect(await outcomeOf(wal.replay({ from: 154, to: 156 }))).toEqual(failsAfter(0))
})

it('still refuses stale commits once EIO hides the link that revealed them', async () => {
  const { fs } = await withStaleEntries(152, 2999, 3000)
  const badBlock = { start: 150 << 10, end: 150 << 10 }
  failReads(fs, badBlock)

  await using wal = await openLog(fs)
  expect(await outcomeOf(wal.replay())).toEqual(failsAfter(150))
  badBlock.end = 170 << 10
  expect(await outcomeOf(wal.replay({ from: 2000, to: 2005 }))).toEqual(failsAfter(0))
})

it('refuses reads by key that resume in a stale block, with one examination for all that run at once', async () => {
  const { fs, mend } = await withStaleEntries(152, 161, 1500)
  await using wal = await openLog(fs)
  expect(await outcomeOf(wal.replay({ key }))).toEqual(failsAfter(150))

  using examine = vi.spyOn(CorruptSegments.prototype, 'examine')
  const resume = () => outcomeOf(wal.replay({ key, from: 151 }))
  expect(await Promise.all(Array.from({ length: 20 }, resume))).toEqual(Array(20).fill(failsAfter(0)))
  expect(examine.mock.calls.length).toBeLessThan(10)

  await mend()
  expect(await resume()).toEqual({ fresh: 1350, stale: 0, code: 'no error' })
})
