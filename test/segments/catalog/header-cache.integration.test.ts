import {
  copyFileSync,
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { inspectWal, verifyWal } from '../../../src/admin/index.js'
import { allocateMemory } from '../../../src/codec/bytes/memory.js'
import { HeaderCache, HeaderCacheEncoder } from '../../../src/codec/metadata/header-cache.js'
import { resize } from '../../../src/core/tuning.js'
import type { WalOptions } from '../../../src/core/types.js'
import { followWal } from '../../../src/index.js'
import { rechecksumBlock } from '../../crash/structure/rechecksum.js'
import { CountingFileSystem } from '../../guard/counting-file-system.js'
import { type BytesWal, openBytes } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const SEGMENTS = 12
const PER_SEGMENT = 5
const ENTRIES = SEGMENTS * PER_SEGMENT
/** Offset within a manifest slot. */
const OLDEST_EPOCH_ID = 232
const payload = (index: number) => `entry ${index}`

let directory: string
let counting: CountingFileSystem
let wal: BytesWal | undefined
let restore: () => void
beforeEach(() => {
  restore = resize({ headerCacheMinSegments: 3 })
  directory = join(tempDirectory('header-cache'), 'log')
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
    await log.appendBatch(Array.from({ length: PER_SEGMENT }, (_, k) => payload(from + k)))
    await log.rotate()
  }
}

/** Creates and closes a log with `SEGMENTS` sealed segments and an empty active one. */
async function manySealed(format: 'binary' | 'ndjson' = 'binary'): Promise<void> {
  await fill(await open({ format }), SEGMENTS)
  await closed()
}

const cachePath = () => join(directory, 'header-cache')
const segment = (id: number) =>
  join(directory, readdirSync(directory).find(name => name.endsWith('.wal') && Number(name.slice(0, 16)) === id)!)
/** The number of times a segment file was opened. */
const opened = () => counting.calls(/^open(Sync)? segment/)

async function expectEntries(log: Pick<BytesWal, 'firstIndex' | 'lastIndex' | 'get' | 'getSync' | 'replay'>) {
  const seen: string[] = []
  for await (const { data } of log.replay({ to: log.lastIndex })) seen.push(data.toString())
  const all = Array.from({ length: log.lastIndex - log.firstIndex + 1 }, (_, i) => payload(log.firstIndex + i))
  expect(seen).toEqual(all)
  for (let index = log.firstIndex; index < log.lastIndex; index += 7) {
    expect((await log.get(index)).data.toString()).toBe(payload(index))
    expect(log.getSync(index + 1).data.toString()).toBe(payload(index + 1))
  }
}

describe.each(['binary', 'ndjson'] as const)('the header cache with format %s', format => {
  it('avoids reading most headers and yields the same segment list', async () => {
    await manySealed(format)
    const kept = readFileSync(cachePath())
    rmSync(cachePath())
    let log = await open()
    const [infos, stats] = [log.segments(), log.stats()]
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await closed()
    expect(readFileSync(cachePath()).equals(kept)).toBe(true)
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
    ['a head truncation', log => log.truncateBefore(3 * PER_SEGMENT + 2)],
    ['a tail truncation', log => log.truncateAfter(ENTRIES - PER_SEGMENT - 2)],
    [
      'both truncations and rotations',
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
  ])('stays correct after %s, with or without a clean shutdown', async (_, change) => {
    await manySealed(format)
    const before = readFileSync(cachePath())
    const log = await open()
    await change(log)
    const infos = log.segments()
    const killed = join(directory, '..', 'killed')
    cpSync(directory, killed, { recursive: true })
    await closed()
    for (const stale of [false, true]) {
      if (stale) writeFileSync(cachePath(), before)
      const again = await open()
      expect(again.segments()).toEqual(infos)
      await expectEntries(again)
      await closed()
    }
    directory = killed
    await expectEntries(await open())
    await closed()
    expect((await verifyWal(directory)).ok).toBe(true)
  })
})

const corruptions: [string, () => void][] = [
  ['missing', () => rmSync(cachePath())],
  ['empty', () => writeFileSync(cachePath(), '')],
  ['truncated', () => writeFileSync(cachePath(), readFileSync(cachePath()).subarray(0, -312))],
  ['all zeros', () => writeFileSync(cachePath(), Buffer.alloc(readFileSync(cachePath()).length))],
  ['corrupt in its header', () => flip(cachePath(), 50)],
  ['corrupt in its body', () => flip(cachePath(), 4096 + 3 * 312 + 20)],
]

function flip(path: string, at: number): void {
  const bytes = readFileSync(path)
  bytes[at]! ^= 4
  writeFileSync(path, bytes)
}

describe('an unusable header cache', () => {
  it.each(corruptions)('is ignored and rebuilt if it is %s', async (_, corrupt) => {
    await manySealed()
    const right = readFileSync(cachePath())
    corrupt()
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
    await closed()
    expect(readFileSync(cachePath()).equals(right)).toBe(true)
  })

  it('is ignored if it belongs to another log with the same file names', async () => {
    await manySealed()
    const own = directory
    directory = join(directory, '..', 'other')
    await manySealed()
    copyFileSync(cachePath(), join(own, 'header-cache'))
    await closed()
    directory = own
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
  })

  it('is ignored if it belongs to a diverged copy', async () => {
    await manySealed()
    const own = directory
    directory = join(own, '..', 'copy')
    cpSync(own, directory, { recursive: true })
    await fill(await open(), 4)
    await closed()
    copyFileSync(cachePath(), join(own, 'header-cache'))
    directory = own
    await fill(await open(), 4)
    await closed()
    copyFileSync(join(own, '..', 'copy', 'header-cache'), cachePath())
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
  })

  it('is ignored if its newest header differs from the segment', async () => {
    await manySealed()
    const bytes = readFileSync(cachePath())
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
    writeFileSync(cachePath(), other.end(logId))
    const log = await open()
    expect(opened()).toBeGreaterThan(SEGMENTS)
    await expectEntries(log)
  })

  it('is ignored if its epochs contradict the manifest', async () => {
    await manySealed()
    const log = await open()
    await log.truncateAfter(ENTRIES - PER_SEGMENT)
    await fill(log, 3)
    await closed()
    const path = join(directory, 'manifest')
    const manifest = readFileSync(path)
    for (const slot of [0, 4096]) {
      manifest.writeBigUInt64LE(1n, slot + OLDEST_EPOCH_ID)
      rechecksumBlock(manifest, slot)
    }
    writeFileSync(path, manifest)
    await expect(open()).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind: 'foreign' })
    expect((await verifyWal(directory)).findings[0]).toMatchObject({ kind: 'foreign' })
  })

  it('is ignored and preserved if it is a directory', async () => {
    await manySealed()
    rmSync(cachePath())
    mkdirSync(cachePath())
    await expectEntries(await open())
    await closed()
    expect(readdirSync(cachePath())).toEqual([])
  })
})

describe('corruption in a log with a header cache', () => {
  const missing: [string, () => void][] = [
    ['missing', () => rmSync(segment(5))],
    ['duplicated', () => copyFileSync(segment(5), join(directory, '0000000000000005-0000000000000009.wal'))],
    ['the newest and missing', () => rmSync(segment(SEGMENTS + 1))],
    ['the oldest and missing', () => rmSync(segment(1))],
  ]
  it.each(missing)('fails at open, as without the cache, for a segment that is %s', async (_, corrupt) => {
    await manySealed()
    corrupt()
    const failure = await open().catch(error => error as Error)
    expect(failure).toMatchObject({ code: 'WAL_CORRUPT' })
    rmSync(cachePath())
    expect(await open().catch(error => error as Error)).toMatchObject({ message: (failure as Error).message })
  })

  const replacements: [string, string, () => Promise<void>][] = [
    ['has a corrupt header', 'corrupt', async () => flip(segment(5), 100)],
    [
      'was replaced by one from another log',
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
  describe.each(replacements)('a segment that %s', (_, kind, corrupt) => {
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
    ])('fails every call to %s', async (_, read) => {
      await manySealed()
      await corrupt()
      const log = await open()
      expect(opened()).toBeLessThan(6)
      for (let i = 0; i < 2; i++)
        await expect(read(log)).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind, segment: segment(5) })
      expect((await log.get(3)).data.toString()).toBe(payload(3))
      expect((await log.verify()).ok).toBe(false)
      await closed()
      expect((await verifyWal(directory)).ok).toBe(false)
      await expect(followWal(directory)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
      // The cache was deleted, so this open reads all headers.
      await expect(open()).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind })
      expect(existsSync(join(directory, '..', 'backup'))).toBe(false)
    })
  })

  it('reads up to a shortened segment and then fails', async () => {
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
    expect((await log.get(26)).data.toString()).toBe(payload(26))
  })

  it('does not cache a header again after finding it corrupt', async () => {
    await manySealed()
    flip(segment(5), 100)
    const log = await open()
    await expect(log.get(22)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await fill(log, 6)
    await closed()
    await expect(open()).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: segment(5) })
  })

  it('fails without losing entries if truncateAfter() targets a segment with a corrupt header', async () => {
    await manySealed()
    const intact = readFileSync(segment(5))
    flip(segment(5), 100)
    const log = await open()
    await expect(log.truncateAfter(23)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    expect([log.status, log.lastIndex]).toEqual(['open', ENTRIES])
    await closed()
    writeFileSync(segment(5), intact)
    const again = await open()
    expect(again.lastIndex).toBe(ENTRIES)
    await expectEntries(again)
  })

  it('does not warn about the cache as an unrecognized file', async () => {
    await manySealed()
    const warnings: unknown[] = []
    const logger = { debug() {}, info() {}, error() {}, warn: (...args: unknown[]) => void warnings.push(args) }
    await open({ logger })
    expect(warnings).toEqual([])
    expect((await inspectWal(directory)).segments).toHaveLength(SEGMENTS + 1)
  })
})
