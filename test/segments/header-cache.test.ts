import {
  copyFileSync,
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { allocateMemory } from '../../src/codec/bytes/memory.js'
import { HeaderCache, HeaderCacheEncoder } from '../../src/codec/metadata/header-cache.js'
import { resize } from '../../src/core/tuning.js'
import type { WalOptions } from '../../src/core/types.js'
import { followWal, inspectWal, verifyWal } from '../../src/index.js'
import { resealBlock } from '../crash/structure/reseal.js'
import { CountingFileSystem } from '../guard/counting-file-system.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'

const SEGMENTS = 12
const PER_SEGMENT = 5
const ENTRIES = SEGMENTS * PER_SEGMENT
/** In a slot of the manifest. */
const OLDEST_EPOCH_ID = 232
const dataOf = (index: number) => `entry ${index}`

let directory: string
let counting: CountingFileSystem
let wal: BytesWal | undefined
let restore: () => void
beforeEach(() => {
  restore = resize({ inventoryMinSegments: 3 })
  directory = join(mkdtempSync(join(tmpdir(), 'walrus-inventory-')), 'log')
  counting = new CountingFileSystem()
})
afterEach(async () => {
  await wal?.close()
  wal = undefined
  restore()
  rmSync(join(directory, '..'), { recursive: true, force: true })
})

async function open(options: WalOptions = {}): Promise<BytesWal> {
  await closed()
  counting.clear()
  wal = await openBytes(counting.fileSystem, { directory, ...options })
  return wal
}

async function closed(): Promise<void> {
  await wal?.close()
  wal = undefined
}

async function fill(log: BytesWal, segments: number): Promise<void> {
  for (let i = 0; i < segments; i++) {
    const from = log.lastIndex + 1
    await log.appendBatch(Array.from({ length: PER_SEGMENT }, (_, k) => dataOf(from + k)))
    await log.rotate()
  }
}

/** A log of `SEGMENTS` sealed segments and an empty one, closed in order. */
async function manySealed(format: 'binary' | 'ndjson' = 'binary'): Promise<void> {
  await fill(await open({ format }), SEGMENTS)
  await closed()
}

const inventory = () => join(directory, 'header-cache')
const segment = (id: number) =>
  join(directory, readdirSync(directory).find(name => name.endsWith('.wal') && Number(name.slice(0, 16)) === id)!)
/** Segments that were opened. */
const opened = () => counting.calls(/^open(Sync)? segment/)

async function expectEntries(log: Pick<BytesWal, 'firstIndex' | 'lastIndex' | 'get' | 'getSync' | 'replay'>) {
  const seen: string[] = []
  for await (const { data } of log.replay({ to: log.lastIndex })) seen.push(data.toString())
  const all = Array.from({ length: log.lastIndex - log.firstIndex + 1 }, (_, i) => dataOf(log.firstIndex + i))
  expect(seen).toEqual(all)
  for (let index = log.firstIndex; index < log.lastIndex; index += 7) {
    expect((await log.get(index)).data.toString()).toBe(dataOf(index))
    expect(log.getSync(index + 1).data.toString()).toBe(dataOf(index + 1))
  }
}

describe.each(['binary', 'ndjson'] as const)('a log with an inventory, format %s', format => {
  it('is opened with a few files read, and says of its segments what it said before', async () => {
    await manySealed(format)
    const kept = readFileSync(inventory())
    rmSync(inventory())
    let log = await open()
    const [infos, stats] = [log.segments(), log.stats()]
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await closed()
    expect(readFileSync(inventory()).equals(kept)).toBe(true)
    log = await open()
    expect(opened(), counting.toString()).toBeLessThan(6)
    expect(log.segments()).toEqual(infos)
    expect(log.stats().usedBytes).toBe(stats.usedBytes)
    await expectEntries(log)
    expect((await log.verify()).findings).toEqual([])
    expect((await verifyWal(directory)).ok).toBe(true)
  })

  it.each<[string, (log: BytesWal) => Promise<unknown>]>([
    ['rotations', log => fill(log, 2)],
    ['a truncation at the front', log => log.truncateBefore(3 * PER_SEGMENT + 2)],
    ['a truncation at the end', log => log.truncateAfter(ENTRIES - PER_SEGMENT - 2)],
    [
      'both, and rotations',
      async log => {
        await log.truncateAfter(ENTRIES - 2 * PER_SEGMENT)
        await log.truncateBefore(PER_SEGMENT + 1)
        await fill(log, 4)
      },
    ],
    [
      'a reset',
      async log => {
        await log.reset(7)
        await fill(log, 5)
      },
    ],
  ])('is what it became by %s, closed or killed', async (_, change) => {
    await manySealed(format)
    const before = readFileSync(inventory())
    const log = await open()
    await change(log)
    const infos = log.segments()
    const killed = join(directory, '..', 'killed')
    cpSync(directory, killed, { recursive: true })
    await closed()
    for (const stale of [false, true]) {
      if (stale) writeFileSync(inventory(), before)
      const again = await open()
      expect(again.segments()).toEqual(infos)
      await expectEntries(again)
      await closed()
    }
    directory = killed
    rmSync(join(directory, 'lock'))
    await expectEntries(await open())
    await closed()
    expect((await verifyWal(directory)).ok).toBe(true)
  })
})

const ruins: [string, () => void][] = [
  ['missing', () => rmSync(inventory())],
  ['empty', () => writeFileSync(inventory(), '')],
  ['cut', () => writeFileSync(inventory(), readFileSync(inventory()).subarray(0, -312))],
  ['of zeros', () => writeFileSync(inventory(), Buffer.alloc(readFileSync(inventory()).length))],
  ['flipped in its head', () => flip(inventory(), 50)],
  ['flipped behind it', () => flip(inventory(), 4096 + 3 * 312 + 20)],
]

function flip(path: string, at: number): void {
  const bytes = readFileSync(path)
  bytes[at]! ^= 4
  writeFileSync(path, bytes)
}

describe('an inventory that is', () => {
  it.each(ruins)('%s costs reading all headers, and is made anew', async (_, ruin) => {
    await manySealed()
    const right = readFileSync(inventory())
    ruin()
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
    await closed()
    expect(readFileSync(inventory()).equals(right)).toBe(true)
  })

  it('of another log with the same names is not believed', async () => {
    await manySealed()
    const own = directory
    directory = join(directory, '..', 'other')
    await manySealed()
    copyFileSync(inventory(), join(own, 'header-cache'))
    await closed()
    directory = own
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
  })

  it('of a copy that has gone on by itself is not believed', async () => {
    await manySealed()
    const own = directory
    directory = join(own, '..', 'copy')
    cpSync(own, directory, { recursive: true })
    await fill(await open(), 4)
    await closed()
    copyFileSync(inventory(), join(own, 'header-cache'))
    directory = own
    await fill(await open(), 4)
    await closed()
    copyFileSync(join(own, '..', 'copy', 'header-cache'), inventory())
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
  })

  it('whose newest segment is another one is not believed', async () => {
    await manySealed()
    const bytes = readFileSync(inventory())
    const memory = allocateMemory(bytes.length)
    memory.bytes.set(bytes)
    const logId = bytes.toString('hex', 32, 48)
    const known = HeaderCache.open(memory, logId, 'binary')!
    const other = new HeaderCacheEncoder(known.count)
    for (let i = 0; i < known.count; i++) {
      const header = known.headerAt(i)
      const createdAt = header.createdAt + (i === known.count - 1 ? 1 : 0)
      other.add({ header: { ...header, createdAt }, contentStart: known.contentStartAt(i) })
    }
    writeFileSync(inventory(), other.end(logId))
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
  })

  it('of another history than the manifest says is not believed', async () => {
    await manySealed()
    const log = await open()
    await log.truncateAfter(ENTRIES - PER_SEGMENT)
    await fill(log, 3)
    await closed()
    const path = join(directory, 'manifest')
    const manifest = readFileSync(path)
    for (const slot of [0, 4096]) {
      manifest.writeBigUInt64LE(1n, slot + OLDEST_EPOCH_ID)
      resealBlock(manifest, slot)
    }
    writeFileSync(path, manifest)
    await expect(open()).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind: 'foreign' })
    expect((await verifyWal(directory)).findings[0]).toMatchObject({ kind: 'foreign' })
  })

  it('a directory is left alone, and nothing is different', async () => {
    await manySealed()
    rmSync(inventory())
    mkdirSync(inventory())
    await expectEntries(await open())
    await closed()
    expect(readdirSync(inventory())).toEqual([])
  })
})

describe('in a log with an inventory', () => {
  const missing: [string, () => void][] = [
    ['missing', () => rmSync(segment(5))],
    ['there twice', () => copyFileSync(segment(5), join(directory, '0000000000000005-0000000000000009.wal'))],
    ['missing, the newest one', () => rmSync(segment(SEGMENTS + 1))],
    ['missing, the oldest one', () => rmSync(segment(1))],
  ]
  it.each(missing)('a segment that is %s is refused by the opening, as without', async (_, damage) => {
    await manySealed()
    damage()
    const refusal = await open().catch(error => error as Error)
    expect(refusal).toMatchObject({ code: 'WAL_CORRUPT' })
    rmSync(inventory())
    expect(await open().catch(error => error as Error)).toMatchObject({ message: (refusal as Error).message })
  })

  /** Another log's segment, one of a copy that went on by itself, and a header that rots. */
  const exchanges: [string, string, () => Promise<void>][] = [
    ['has a damaged header', 'corrupt', async () => flip(segment(5), 100)],
    [
      'was exchanged for that of another log',
      'foreign',
      async () => {
        const path = segment(5)
        const own = directory
        directory = join(own, '..', 'other')
        await manySealed()
        copyFileSync(segment(5), path)
        directory = own
      },
    ],
  ]
  describe.each(exchanges)('a segment that %s', (_, kind, damage) => {
    it.each<[string, (log: BytesWal) => unknown]>([
      ['get', log => log.get(22)],
      ['getSync', async log => log.getSync(22)],
      [
        'replay',
        async log => {
          for await (const { index } of log.replay()) expect(index).toBeLessThan(21)
        },
      ],
      ['backup', log => log.backup(join(directory, '..', 'backup'))],
    ])('gives nothing to %s, each time', async (_, read) => {
      await manySealed()
      await damage()
      const log = await open()
      expect(opened()).toBeLessThan(6)
      for (let i = 0; i < 2; i++)
        await expect(read(log)).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind, segment: segment(5) })
      expect((await log.get(3)).data.toString()).toBe(dataOf(3))
      expect((await log.verify()).ok).toBe(false)
      await closed()
      expect((await verifyWal(directory)).ok).toBe(false)
      await expect(followWal(directory)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
      // Nobody believes the inventory any more.
      await expect(open()).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind })
      expect(existsSync(join(directory, '..', 'backup'))).toBe(false)
    })
  })

  it('a segment that was cut short ends with an error, behind what is left of it', async () => {
    await manySealed()
    const { bytes } = (await open()).segments()[4]!
    await closed()
    truncateSync(segment(5), bytes - 20)
    const log = await open()
    const read: number[] = []
    const reading = async () => {
      for await (const { index } of log.replay()) read.push(index)
    }
    await expect(reading()).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: segment(5) })
    expect(read).toEqual(read.map((_, i) => i + 1))
    expect(read.length).toBeLessThan(25)
    await expect(log.get(25)).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: segment(5) })
    expect((await log.verify()).ok).toBe(false)
    expect((await log.get(26)).data.toString()).toBe(dataOf(26))
  })

  it('a segment that was found damaged is not listed again by the writer that goes on', async () => {
    await manySealed()
    flip(segment(5), 100)
    const log = await open()
    await expect(log.get(22)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await fill(log, 6)
    await closed()
    await expect(open()).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: segment(5) })
  })

  it('a segment with a damaged header is not cut: the log fails, and loses nothing', async () => {
    await manySealed()
    const whole = readFileSync(segment(5))
    flip(segment(5), 100)
    const log = await open()
    await expect(log.truncateAfter(23)).rejects.toMatchObject({ code: 'WAL_FAILED', cause: { code: 'WAL_CORRUPT' } })
    await expect(log.append('more')).rejects.toMatchObject({ code: 'WAL_FAILED' })
    await closed()
    writeFileSync(segment(5), whole)
    const again = await open()
    expect(again.lastIndex).toBe(ENTRIES)
    await expectEntries(again)
  })

  it('nobody is told of a file that is not the log’s', async () => {
    await manySealed()
    const told: unknown[] = []
    const logger = { debug() {}, info() {}, error() {}, warn: (...given: unknown[]) => void told.push(given) }
    await open({ logger })
    expect(told).toEqual([])
    expect((await inspectWal(directory)).segments).toHaveLength(SEGMENTS + 1)
  })
})
