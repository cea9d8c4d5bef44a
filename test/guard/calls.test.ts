import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import type { WalOptions } from '../../src/core/types.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { SimulatedFile } from '../../src/testing/simulation/file.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'
import { CountingFileSystem } from './counting-file-system.js'

/*
 * What the log asks of the file system, counted: these numbers are the same on any machine. A bound that is exceeded means that
 * something became dearer; one that is undercut may be lowered.
 */

let directory: string
let counting: CountingFileSystem
let open: BytesWal | undefined
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'walrus-calls-'))
  counting = new CountingFileSystem()
})
afterEach(async () => {
  await open?.close()
  open = undefined
  rmSync(directory, { recursive: true, force: true })
})

async function openCounted(options: WalOptions = {}): Promise<BytesWal> {
  counting.clear()
  open = await openBytes(counting.fileSystem, { directory, ...options })
  return open
}

async function closed(): Promise<void> {
  await open?.close()
  open = undefined
}

const entry = Buffer.alloc(256, 'x')
const batchOf = (count: number) => Array.from({ length: count }, () => entry)
const WRITES = /^write segment/
const SYNCS = /^sync segment/

describe('a commit', () => {
  it.each(['buffered', 'auto'] as const)(
    'of one append is one write, and a sync where writes are buffered: io %s',
    async io => {
      const wal = await openCounted({ io })
      const syncs = wal.stats().io === 'direct' ? 0 : 1
      await wal.append('the first clears a flag in the manifest')
      counting.clear()
      for (let i = 0; i < 20; i++) await wal.append(entry)
      expect([counting.calls(WRITES), counting.calls(SYNCS)]).toEqual([20, 20 * syncs])
      // A look at the files, one in half a second, opens the segment at two places.
      const looks = counting.calls(/^identify/)
      const others = counting.calls(/manifest|syncDirectory|open|rename|truncate/)
      expect(others, counting.toString()).toBeLessThanOrEqual(2 * looks)
    },
  )

  it('carries what many ask for at once', async () => {
    const wal = await openCounted({ io: 'buffered' })
    await wal.append('first')
    counting.clear()
    await Promise.all(Array.from({ length: 1000 }, () => wal.append(entry)))
    expect(counting.calls(WRITES), counting.toString()).toBeLessThanOrEqual(2)
    expect(counting.calls(SYNCS), counting.toString()).toBeLessThanOrEqual(2)
  })

  it('comes with a mark for other processes every ten milliseconds at most, but for the first after a rest', async () => {
    const wal = await openCounted()
    counting.clear()
    const started = performance.now()
    let rests = 0
    for (let i = 0; i < 300; i++) {
      const before = performance.now()
      await wal.append(entry)
      // A disk that takes its time makes a rest too.
      if (performance.now() - before > 1.5) rests++
    }
    const marks = counting.calls(/^write watermark/)
    expect(marks).toBeLessThanOrEqual((performance.now() - started) / 10 + 1 + rests)
    expect(counting.calls(/^sync mark/)).toBe(0)
  })

  it('among many, each of which takes the disk long, has no mark of its own, and the size of the file is asked for after a rest only', async () => {
    const clock = new ManualClock()
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs, { clock })
    await wal.append(entry)
    clock.advance(100)
    const sizes = vi.spyOn(SimulatedFile.prototype, 'sizeSync')
    const began = clock.monotonic()
    let commits = 0
    let marks = 0
    fs.slow = ({ kind, path }) => {
      if (kind === 'write' && path.endsWith('watermark')) marks++
      if (kind !== 'write' || !path.endsWith('.wal')) return undefined
      clock.advance(5)
      if (++commits < 40) wal.submit(entry)
      return undefined
    }
    await wal.append(entry)
    await until(() => commits === 40)
    await wal.waitForCommit(wal.lastIndex)
    expect(marks).toBeLessThanOrEqual((clock.monotonic() - began) / 10 + 1)
    expect(sizes).toHaveBeenCalledOnce()
    sizes.mockRestore()
    await wal.close()
  })

  it('has its mark at once where it comes after a rest', async () => {
    const wal = await openCounted()
    await wal.append(entry)
    counting.clear()
    for (let i = 1; i <= 10; i++) {
      await new Promise(resolve => setTimeout(resolve, 4))
      await wal.append(entry)
      expect(counting.calls(/^write watermark/)).toBe(i)
    }
  })
})

describe('a rotation', () => {
  it('costs the same whether the log has few segments or many', async () => {
    const wal = await openCounted()
    const costs: number[] = []
    for (let i = 0; i < 60; i++) {
      await wal.append(entry)
      counting.clear()
      await wal.rotate()
      costs.push(counting.calls(/^(?!identify|.*mark)/))
      // Which file was made and which opened; before the link, before the manifest and now and then a look at what is open, by its names
      // and by each of its descriptors.
      expect(counting.calls(/^identify/), counting.toString()).toBeLessThanOrEqual(14)
    }
    expect(new Set(costs.slice(1)).size).toBe(1)
    // Look for a leftover; create, header, sync, close; link, unlink, sync of the directory; open, close what was; manifest, sync.
    expect(costs[1], counting.toString()).toBeLessThanOrEqual(12)
  })
})

describe('an opening', () => {
  async function costOfOpening(segments: number): Promise<number> {
    const wal = await openCounted()
    for (let i = 0; i < segments; i++) {
      await wal.append(entry)
      await wal.rotate()
    }
    await closed()
    await openCounted()
    const cost = counting.calls(/^(?!.*mark)/)
    await closed()
    rmSync(directory, { recursive: true })
    return cost
  }

  it('asks three things of a sealed segment: to be opened, read once, and closed', async () => {
    const [few, many] = [await costOfOpening(10), await costOfOpening(50)]
    expect(many - few).toBe(40 * 3)
    expect(few - 10 * 3).toBeLessThanOrEqual(30)
  })

  it('after a crash reads the unfinished segment once, and no other, beside their headers', async () => {
    const wal = await openCounted({ segmentMaxBytes: 8 << 20 })
    for (let i = 0; i < 60; i++) await wal.appendBatch(batchOf(1000))
    const { bytes } = wal.segments().at(-1)!
    const sealed = wal.segments().length - 1
    const copy = await crashCopy(directory)
    await closed()
    rmSync(directory, { recursive: true })
    directory = copy
    await openCounted({ segmentMaxBytes: 8 << 20 })
    expect(open?.recoveryReport.clean).toBe(false)
    // Windows begin with a commit, so those that a window cut are read twice in part; then come the last commits, to be copied.
    const headers = (sealed + 1) * 4096
    expect(counting.bytes(/^read\w* segment/) - headers, counting.toString()).toBeLessThan(bytes * 2.2)
    expect(counting.calls(/^read segment/)).toBe(0)
    expect(counting.calls(/^(sync|syncDirectory) /), counting.toString()).toBeLessThanOrEqual(6)
  })

  it('of much that is unfinished lets the event loop turn meanwhile', async () => {
    const wal = await openCounted()
    for (let i = 0; i < 130; i++) await wal.appendBatch(batchOf(1000))
    const copy = await crashCopy(directory)
    await closed()
    rmSync(directory, { recursive: true })
    directory = copy
    let turns = 0
    let longest = 0
    let before = 0
    const watch = () => {
      turns++
      const read = counting.bytes(/^readSync segment/)
      longest = Math.max(longest, read - before)
      before = read
      if (open === undefined) setImmediate(watch)
    }
    setImmediate(watch)
    await openCounted()
    expect(turns).toBeGreaterThan(0)
    expect(longest).toBeGreaterThan(1 << 20)
    expect(longest).toBeLessThan(20 << 20)
  })
})

describe('reading', () => {
  it('an entry by its index is one read, of what lies between two places that the index knows', async () => {
    const wal = await openCounted()
    await wal.appendBatch(batchOf(5000))
    await wal.rotate()
    await wal.append('last')
    wal.getSync(1)
    counting.clear()
    for (let index = 1; index <= 100; index++) wal.getSync(index * 40)
    for (let index = 1; index <= 100; index++) await wal.get(index * 40)
    expect(counting.calls(/^read\w* segment$/), counting.toString()).toBeLessThanOrEqual(200)
    expect(counting.bytes(/ segment$/)).toBeLessThanOrEqual(200 * 2048)
  })

  it.each([
    ['in the middle of a large commit', 12_345, 12_354],
    ['across commits', 997, 1036],
    ['of more than are read one by one', 30_100, 30_149],
  ])('a few entries %s is one read, of little more than they take', async (_, from, to) => {
    const wal = await openCounted()
    for (let i = 0; i < 40; i++) await wal.appendBatch(batchOf(1000))
    await wal.rotate()
    wal.getSync(1)
    counting.clear()
    const indexes: number[] = []
    for await (const { index } of wal.replay({ from, to })) indexes.push(index)
    expect(indexes).toEqual(Array.from({ length: to - from + 1 }, (_, i) => from + i))
    expect(counting.calls(/^read segment/), counting.toString()).toBe(1)
    expect(counting.bytes(/^read segment/)).toBeLessThanOrEqual((to - from + 1) * 288 + 4096)
  })

  it('entries that are asked for together are one read where they are neighbours', async () => {
    const wal = await openCounted()
    for (let i = 0; i < 20; i++) await wal.appendBatch(batchOf(1000))
    await wal.rotate()
    wal.getSync(1)
    counting.clear()
    expect(await wal.getRange(9_995, 10_004)).toHaveLength(10)
    expect(await wal.getMany([500, 507, 502, 12_000, 12_001])).toHaveLength(5)
    expect(counting.calls(/^read segment/), counting.toString()).toBe(3)
  })

  it('from anywhere begins with a few kilobytes, whoever then leaves', async () => {
    const wal = await openCounted()
    for (let i = 0; i < 10; i++) {
      for (let j = 0; j < 4000; j++) wal.submit(entry)
      await wal.waitForCommit(wal.lastIndex)
    }
    await wal.rotate()
    wal.getSync(1)
    for (const from of [1, 2, 20_500, 40_000]) {
      counting.clear()
      for await (const { index } of wal.replay({ from })) if (index === Math.min(from + 9, 40_000)) break
      expect(counting.bytes(/^read segment/), counting.toString()).toBeLessThanOrEqual(200 << 10)
    }
  })

  it.each(['get', 'getSync'] as const)('the first %s in a sealed segment is three reads at most', async call => {
    const wal = await openCounted()
    for (let i = 0; i < 40; i++) await wal.appendBatch(batchOf(1000))
    await wal.rotate()
    await closed()
    const opened = await openCounted()
    counting.clear()
    expect((await opened[call](20_123)).data).toEqual(entry)
    expect(counting.calls(/^read/), counting.toString()).toBeLessThanOrEqual(3)
    expect(counting.bytes(/^read/)).toBeLessThanOrEqual(80 << 10)
  })

  it('the log in order is little more than one read a megabyte', async () => {
    const wal = await openCounted()
    for (let i = 0; i < 40; i++) await wal.appendBatch(batchOf(1000))
    await wal.rotate()
    const mebibytes = (40_000 * 288) / (1 << 20)
    counting.clear()
    let read = 0
    for await (const chunk of wal.replay().chunks()) read += chunk.length
    expect(read).toBe(40_000)
    expect(counting.calls(/ segment$/), counting.toString()).toBeLessThan(mebibytes * 2)
    expect(counting.bytes(/ segment$/)).toBeLessThan(mebibytes * 1.7 * (1 << 20))
  })

  it('what a busy writer has made of full commits is read once', async () => {
    const wal = await openCounted()
    for (let i = 0; i < 40_000; i++) {
      wal.submit(entry)
      if (wal.writableNeedDrain) await wal.drained()
    }
    await wal.rotate()
    counting.clear()
    let read = 0
    for await (const chunk of wal.replay().chunks()) read += chunk.length
    expect(read).toBe(40_000)
    expect(counting.bytes(/ segment$/), counting.toString()).toBeLessThan(40_000 * 288 * 1.3)
  })
})

/** The directory as it would be if the process were killed now. */
async function crashCopy(of: string): Promise<string> {
  const { cp } = await import('node:fs/promises')
  const copy = mkdtempSync(join(tmpdir(), 'walrus-calls-'))
  for (const name of readdirSync(of))
    if (name !== 'lock' && name !== 'index.tmp') await cp(join(of, name), join(copy, name))
  return copy
}
