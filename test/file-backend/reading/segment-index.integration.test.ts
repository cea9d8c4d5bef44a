import { describe, expect, it } from 'vitest'
import {
  decodeIndexHeader,
  decodeSeekPoints,
  encodeIndex,
  type SeekPoint,
} from '../../../src/codec/metadata/segment-index.js'
import type { Wal, WalFollower } from '../../../src/common/types/log.js'
import type { From } from '../../../src/common/types/reading.js'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { indexName } from '../../../src/segments/model/name.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { useTuning } from '../../helpers/use-tuning.js'

useTuning({ seekIntervalBytes: 2048, firstWindowBytes: 4096, windowBytes: 8192, liveWindowBytes: 8192 })
const track = closeAfterEach()

/** Entries per segment, about 150 kB. */
const ENTRIES = 1000
const SEEK_BYTES = 40_000
const payload = (index: number) => `entry ${index} ${'x'.repeat((index * 7919) % 200)}`
/** Increasing overall, but not from one entry to the next. */
const timestampAt = (index: number) => 100_000 + 10 * index + ((index * 7919) % 500)

async function fill(wal: Wal<string>, lastIndex: number, timestamp = timestampAt): Promise<void> {
  while (wal.lastIndex < lastIndex) {
    const length = Math.min(1 + ((wal.lastIndex * 13) % 17), lastIndex - wal.lastIndex)
    const indexes = Array.from({ length }, (_, i) => wal.lastIndex + 1 + i)
    await wal.appendEntries(indexes.map(index => ({ data: payload(index), timestamp: timestamp(index) })))
  }
}

/** A closed log with one sealed and one active segment. */
async function createLog(options: LogOptions = {}) {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, options)
  await fill(wal, ENTRIES)
  await wal.rotate()
  await fill(wal, 2 * ENTRIES)
  const [sealed, active] = wal.segments().map(({ path }) => path) as [string, string]
  await wal.close()
  const counting = new CountingFileSystem(fs)
  const { fileSystem } = counting
  return {
    fs,
    sealed,
    active,
    counting,
    open: async () => track(await openLog(fileSystem)),
    follow: async () => track(await followWal(directory, { fileSystem, encoding: text() })),
    indexFiles: async () => (await fs.list(directory)).filter(name => /\.(idx|tmp)$/.test(name)),
    /** Segment bytes that `action` reads. */
    async bytesRead(action: () => unknown): Promise<number> {
      counting.clear()
      await action()
      return counting.bytes(/^read(Sync)? segment/)
    },
  }
}

async function collect<T>(source: AsyncIterable<T>): Promise<T[]> {
  const items: T[] = []
  for await (const item of source) items.push(item)
  return items
}

async function seek(log: WalFollower<string>, from: From): Promise<number | undefined> {
  for await (const { index } of log.replay({ from })) return index
  return undefined
}

/** Compares seeks and gets with a full replay, which uses no index. */
async function expectCorrectReads(log: WalFollower<string>): Promise<void> {
  const entries = await collect(log.replay())
  const sample = entries.toReversed().filter((_, i) => i % 131 === 0)
  for (const { index, timestamp } of sample) {
    for (const target of [timestamp, timestamp + 1]) {
      expect(await seek(log, { timestamp: target })).toBe(entries.find(entry => entry.timestamp >= target)?.index)
    }
    expect(await seek(log, index)).toBe(index)
  }
  for (const { index } of sample) {
    expect(await collect(log.replay({ from: index, to: index }))).toMatchObject([{ index, data: payload(index) }])
    expect((await log.get(index)).data).toBe(payload(index))
  }
}

/** Changes the index of a sealed segment and gives it valid checksums. */
function forge(
  bytes: Buffer,
  {
    offsets = slots => slots,
    point = same => same,
  }: { offsets?: (slots: Int32Array) => Int32Array; point?: (point: SeekPoint) => SeekPoint },
): Buffer {
  const header = decodeIndexHeader(bytes)!
  const [slots, points] = header.sections.map(({ offset, length }) => bytes.subarray(offset, offset + length))
  const sparseIndex = {
    stride: header.sections[0]!.parameter,
    slots: offsets(new Int32Array(Uint8Array.from(slots!).buffer)),
  }
  return encodeIndex(header, { sparseIndex, seekPoints: decodeSeekPoints(points!).map(point) })
}

function flipBit(bytes: Buffer, offset: number): Buffer {
  const copy = Buffer.from(bytes)
  copy[offset]! ^= 4
  return copy
}

describe.each(['binary', 'ndjson'] as const)('segment index, %s', format => {
  it.each(['get', 'getSync'] as const)(
    'serves the first %s in a sealed segment with at most three reads',
    async method => {
      const { open, bytesRead, counting } = await createLog({ format })
      const wal = await open()
      expect(await bytesRead(async () => expect((await wal[method](900)).data).toBe(payload(900)))).toBeLessThan(8192)
      expect(counting.calls(/^read/), counting.toString()).toBeLessThanOrEqual(3)
    },
  )

  it.each(['open', 'follow'] as const)('seeks by index and timestamp without scanning after %s', async method => {
    const fixture = await createLog({ format })
    const log = await fixture[method]()
    for (const index of [ENTRIES - 100, 2 * ENTRIES - 100]) {
      expect(await fixture.bytesRead(() => seek(log, index))).toBeLessThan(SEEK_BYTES)
      expect(await fixture.bytesRead(() => seek(log, { timestamp: timestampAt(index) }))).toBeLessThan(SEEK_BYTES)
      expect(await fixture.bytesRead(() => collect(log.replay({ from: index, to: index + 9 })))).toBeLessThan(
        SEEK_BYTES,
      )
    }
    await expectCorrectReads(log)
  })

  it('finds the first match if timestamps repeat or an early entry has the highest one', async () => {
    const { open } = await createLog({ format })
    const wal = await open()
    await fill(wal, 3000, index => (index === 2500 ? 900_000 : 500_000))
    await wal.close()
    const reopened = await open()
    const found = await Promise.all(
      [500_000, 500_001, 900_000, 900_001].map(timestamp => seek(reopened, { timestamp })),
    )
    expect(found).toEqual([2001, 2500, 2500, undefined])
  })

  it('is extended across restarts without scanning', async () => {
    const { open, bytesRead } = await createLog({ format })
    for (const lastIndex of [2500, 2501, 3000]) {
      const wal = await open()
      await fill(wal, lastIndex)
      expect(await bytesRead(() => wal.close())).toBeLessThan(8192)
    }
    const wal = await open()
    for (const index of [1900, 2400, 2900]) expect(await bytesRead(() => seek(wal, index))).toBeLessThan(SEEK_BYTES)
    await expectCorrectReads(wal)
  })

  it('is not written by followers, which scan an unindexed segment only once', async () => {
    const { fs, sealed, active, follow, bytesRead, indexFiles } = await createLog({ format })
    for (const path of [sealed, active]) fs.remove(indexName(path))
    const follower = await follow()
    expect(await bytesRead(() => seek(follower, 1500))).toBeGreaterThan(SEEK_BYTES)
    expect(await bytesRead(() => seek(follower, { timestamp: timestampAt(1900) }))).toBeLessThan(SEEK_BYTES)
    await expectCorrectReads(follower)
    await follower.close()
    expect(await indexFiles()).toEqual([])
  })

  /** Two copies of a log that append different timestamps to the same segment. */
  async function createDivergedLogs() {
    const fixture = await createLog({ format })
    const other = fixture.fs.killImage({ seed: 0 })
    for (const [disk, shift] of [
      [fixture.fs, 50_000],
      [other, 0],
    ] as const) {
      const wal = await openLog(disk)
      await fill(wal, 3000, index => timestampAt(index) + shift)
      await wal.close()
    }
    return { ...fixture, other }
  }

  it('ignores seek points from a diverged copy of the segment', async () => {
    const { fs, other, active, open } = await createDivergedLogs()
    fs.place(indexName(active), other.contents(indexName(active)))
    const wal = await open()
    expect(await seek(wal, { timestamp: 150_000 })).toBe(2001)
    await expectCorrectReads(wal)
  })

  /** Finds a seek point that two diverged logs share. In NDJSON that takes luck, because checksums differ in length. */
  async function findSharedPoint() {
    for (;;) {
      const logs = await createDivergedLogs()
      const pointsOf = (disk: SimulatedFileSystem) =>
        decodeSeekPoints(disk.contents(indexName(logs.active)).subarray(4096)).filter(({ index }) => index > 2020)
      const [own, others] = [pointsOf(logs.fs), pointsOf(logs.other)]
      const at = others.findIndex(({ index, offset }) =>
        own.some(point => point.index === index && point.offset === offset),
      )
      if (at >= 0 && at + 1 < others.length) return { ...logs, start: others[at]!, end: others[at + 1]! }
    }
  }

  it('detects a broken commit chain at and after the seek point', async () => {
    const { fs, other, active, follow, start, end } = await findSharedPoint()
    const spliced = Buffer.from(fs.contents(active))
    other.contents(active).copy(spliced, start.offset, start.offset, end.offset)
    fs.place(active, spliced)
    await expect(seek(await follow(), start.index)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await expect(collect((await follow()).replay(1900))).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  })

  it('remains usable after truncateAfter() and truncateBefore()', async () => {
    const { open, bytesRead } = await createLog({ format })
    const wal = await open()
    await wal.truncateAfter(800)
    await wal.truncateBefore(300)
    await fill(wal, 1200, index => timestampAt(index) - 1000)
    await expectCorrectReads(wal)
    await wal.close()
    const reopened = await open()
    expect(await bytesRead(() => reopened.getSync(700))).toBeLessThan(8192)
    expect(await seek(reopened, { timestamp: 0 })).toBe(300)
    await expectCorrectReads(reopened)
  })
})

describe('an invalid index file', () => {
  it.each<[string, (bytes: Buffer, otherIndex: Buffer) => Buffer | undefined]>([
    ['missing', () => undefined],
    ['empty', () => Buffer.alloc(0)],
    ['truncated in its header', bytes => bytes.subarray(0, 1000)],
    ['truncated in its last section', bytes => bytes.subarray(0, -5)],
    ['zeroed', bytes => Buffer.alloc(bytes.length)],
    ['corrupt in its header', bytes => flipBit(bytes, 90)],
    ['corrupt in its first section', bytes => flipBit(bytes, 4096 + 7)],
    ['corrupt in a timestamp', bytes => flipBit(bytes, bytes.length - 402)],
    ['from another segment', (_, otherIndex) => otherIndex],
  ])('is rebuilt if it is %s', async (_, corrupt) => {
    const { fs, sealed, active, open } = await createLog()
    const paths = [sealed, active].map(indexName)
    const originals = paths.map(path => Buffer.from(fs.contents(path)))
    for (const [i, path] of paths.entries()) {
      const bytes = corrupt(originals[i]!, originals[1 - i]!)
      if (bytes === undefined) fs.remove(path)
      else fs.place(path, bytes)
    }
    const wal = await open()
    await expectCorrectReads(wal)
    await wal.close()
    expect(paths.map((path, i) => fs.contents(path).equals(originals[i]!))).toEqual([true, true])
  })

  it.each(['get', 'getSync'] as const)('with valid checksums and wrong offsets does not affect %s', async method => {
    const { fs, sealed, open } = await createLog()
    const original = Buffer.from(fs.contents(indexName(sealed)))
    const shifts = [1, 6, -1, 512, -(2 ** 17), 2 ** 27].map(by => (slots: Int32Array) => slots.map(slot => slot + by))
    for (const offsets of [...shifts, (slots: Int32Array) => slots.reverse(), (slots: Int32Array) => slots.fill(600)]) {
      fs.place(indexName(sealed), forge(original, { offsets }))
      const wal = await open()
      const range = await collect(wal.replay({ from: 700, to: 702 }))
      expect(range.map(({ data }) => data)).toEqual([700, 701, 702].map(payload))
      for (let index = 5; index <= ENTRIES; index += 211) expect((await wal[method](index)).data).toBe(payload(index))
      await wal.close()
    }
  })

  it('with valid checksums cannot cause a read that is larger than the segment', async () => {
    const { fs, sealed, open, bytesRead } = await createLog()
    const offsets = (slots: Int32Array) => slots.map((slot, i) => (i === 0 ? slot : 2 ** 22))
    fs.place(indexName(sealed), forge(Buffer.from(fs.contents(indexName(sealed))), { offsets }))
    const wal = await open()
    const bytes = await bytesRead(() => expect(wal.getSync(1).data).toBe(payload(1)))
    expect(bytes).toBeLessThan(2 * fs.contents(sealed).length)
  })

  it.each(['offset', 'index', 'previousOffset', 'previousCrc'] as const)(
    'with valid checksums and a wrong %s does not affect seeks',
    async field => {
      const { fs, sealed, open } = await createLog()
      const original = Buffer.from(fs.contents(indexName(sealed)))
      for (const shift of [8, -1, 2 ** 40, Number.NaN]) {
        fs.place(indexName(sealed), forge(original, { point: point => ({ ...point, [field]: point[field] + shift }) }))
        const wal = await open()
        await expectCorrectReads(wal)
        await wal.close()
      }
    },
  )

  it('from another log is ignored', async () => {
    const [{ fs, sealed, open }, other] = [await createLog(), await createLog({ format: 'ndjson' })]
    fs.place(indexName(sealed), other.fs.contents(indexName(sealed)))
    await expectCorrectReads(await open())
  })

  it('that predates the sealing of its segment is completed', async () => {
    const { fs, active, open, bytesRead } = await createLog()
    const outdated = Buffer.from(fs.contents(indexName(active)))
    let wal = await open()
    await fill(wal, 3000)
    await wal.rotate()
    await wal.close()
    fs.place(indexName(active), outdated)
    wal = await open()
    await expectCorrectReads(wal)
    await wal.close()
    wal = await open()
    expect(await bytesRead(() => Promise.all([seek(wal, 2900), wal.get(2900)]))).toBeLessThan(SEEK_BYTES)
  })
})

describe('index files', () => {
  it('never cause a wrong read after a power loss during rotation or close', async () => {
    const initial = new SimulatedFileSystem()
    const first = await openLog(initial)
    await fill(first, 100)
    await first.close()
    let crashes = 0
    for (let hasCrashed = true; hasCrashed; crashes++) {
      const fs = initial.killImage({ seed: 0 })
      const wal = await openLog(fs, { sync: 'never' })
      await fill(wal, 150)
      const crashPoint = fs.operations + crashes + 1
      fs.crashAt(crashPoint)
      await wal
        .rotate()
        .then(() => fill(wal, 250))
        .catch(() => undefined)
      await wal.close().catch(() => undefined)
      hasCrashed = fs.operations >= crashPoint
      const recovered = await openLog(fs.crash({ seed: crashes }))
      await fill(recovered, 330, index => timestampAt(index) + 5000)
      await expectCorrectReads(recovered)
      await recovered.close()
    }
    expect(crashes).toBeGreaterThan(20)
  })

  it('are deleted with their segments', async () => {
    const { open, indexFiles } = await createLog()
    const wal = await open()
    await wal.truncateBefore(ENTRIES + 1)
    expect(await indexFiles()).toHaveLength(1)
    await wal.reset(1)
    expect(await indexFiles()).toEqual([])
  })

  it('without a segment are deleted at startup', async () => {
    const { fs, open, indexFiles } = await createLog()
    const expected = await indexFiles()
    for (const name of ['0000000000000077-0000000000000001.idx', 'index.tmp'])
      fs.place(`${directory}/${name}`, Buffer.from('orphan'))
    await open()
    expect(await indexFiles()).toEqual(expected)
  })

  it('that cannot be written cause only a warning', async () => {
    const warnings: unknown[] = []
    const logger = { debug() {}, info() {}, error() {}, warn: (fields: unknown) => void warnings.push(fields) }
    const fs = new SimulatedFileSystem()
    const rename = fs.rename.bind(fs)
    fs.rename = (from, to) => (to.endsWith('.idx') ? Promise.reject(new Error('EIO')) : rename(from, to))
    const wal = await openLog(fs, { logger })
    await fill(wal, 200)
    await wal.rotate()
    await fill(wal, 400)
    await expectCorrectReads(wal)
    await wal.close()
    expect(warnings).toMatchObject(Array(2).fill({ path: expect.stringMatching(/\.idx$/) }))
    expect((await fs.list(directory)).filter(name => /idx|tmp/.test(name))).toEqual([])
    expect((await verifyWal(directory, { fileSystem: fs })).ok).toBe(true)
  })
})
