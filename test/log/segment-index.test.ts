import {
  copyFileSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { WalOptions } from '../../src/core/types.js'
import { followWal, verifyWal } from '../../src/index.js'
import { CountingFileSystem } from '../guard/counting-file-system.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'

const ENTRIES = 3000
const dataOf = (index: number) => `entry ${index} ${'x'.repeat((index * 7919) % 200)}`

let directory: string
let counting: CountingFileSystem
let wal: BytesWal | undefined
beforeEach(() => {
  directory = join(mkdtempSync(join(tmpdir(), 'walrus-index-')), 'log')
  counting = new CountingFileSystem()
})
afterEach(async () => {
  await wal?.close()
  wal = undefined
  rmSync(join(directory, '..'), { recursive: true, force: true })
})

async function open(options: WalOptions = {}): Promise<BytesWal> {
  await wal?.close()
  wal = await openBytes(counting.fileSystem, { directory, ...options })
  counting.clear()
  return wal
}

async function closed(): Promise<void> {
  await wal?.close()
  wal = undefined
}

/** Entries up to `last`, some alone in their commit, some in batches. */
async function fill(log: BytesWal, last: number): Promise<void> {
  while (log.lastIndex < last) {
    const count = Math.min(1 + ((log.lastIndex * 13) % 40), last - log.lastIndex)
    await log.appendBatch(Array.from({ length: count }, (_, i) => dataOf(log.lastIndex + 1 + i)))
  }
}

/** Two sealed segments and an active one, closed in order. */
async function twoSealed(format: 'binary' | 'ndjson' = 'binary'): Promise<void> {
  const log = await open({ format })
  await fill(log, ENTRIES)
  await log.rotate()
  await fill(log, 2 * ENTRIES)
  await log.rotate()
  await fill(log, 2 * ENTRIES + 100)
  await closed()
}

const indexes = () => readdirSync(directory).filter(name => name.endsWith('.idx'))
const indexPath = (id: number) => join(directory, indexes().find(name => Number(name.slice(0, 16)) === id)!)

/** Bytes of segments that were read. */
const bytesRead = () => counting.bytes(/^read(Sync)? segment/)

async function expectEntries(log: Pick<BytesWal, 'get' | 'getSync'>, last = 2 * ENTRIES): Promise<void> {
  for (let index = 1; index <= last; index += 97) {
    expect((await log.get(index)).data.toString()).toBe(dataOf(index))
    if (index + 1 <= last) expect(log.getSync(index + 1).data.toString()).toBe(dataOf(index + 1))
  }
}

describe.each(['binary', 'ndjson'] as const)('the index of a sealed segment, format %s', format => {
  it.each(['get', 'getSync'] as const)('makes the first %s in it three reads at most', async call => {
    await twoSealed(format)
    expect(indexes()).toHaveLength(2)
    const log = await open()
    for (const index of [ENTRIES - 7, 2 * ENTRIES - 300]) {
      counting.clear()
      expect((await log[call](index)).data.toString()).toBe(dataOf(index))
      expect(counting.calls(/^read/), counting.toString()).toBeLessThanOrEqual(3)
      expect(bytesRead()).toBeLessThan(8192)
    }
    await expectEntries(log)
  })

  it('serves followers, who write none', async () => {
    await twoSealed(format)
    rmSync(indexPath(2))
    const follower = await followWal(directory, { fileSystem: counting.fileSystem })
    counting.clear()
    expect((await follower.get(10)).data.toString()).toBe(dataOf(10))
    expect(bytesRead()).toBeLessThan(8192)
    await expectEntries(follower)
    await follower.close()
    expect(indexes()).toHaveLength(1)
  })

  it('begins a reader in the middle with a few kilobytes', async () => {
    await twoSealed(format)
    const log = await open()
    counting.clear()
    const seen: number[] = []
    for await (const { index } of log.replay({ from: 1500, to: 1509 })) seen.push(index)
    expect(seen).toEqual(Array.from({ length: 10 }, (_, i) => 1500 + i))
    expect(bytesRead()).toBeLessThan(16_384)
  })
})

const ruins: [string, (path: string) => void][] = [
  ['missing', path => rmSync(path)],
  ['empty', path => writeFileSync(path, '')],
  ['cut in its head', path => writeFileSync(path, readFileSync(path).subarray(0, 1000))],
  ['cut in its places', path => writeFileSync(path, readFileSync(path).subarray(0, -5))],
  ['of zeros', path => writeFileSync(path, Buffer.alloc(statSync(path).size))],
  ['flipped in its head', path => flip(path, 90)],
  ['flipped in its places', path => flip(path, 4096 + 7)],
  ['that of another segment', path => copyFileSync(indexPath(2), path)],
]

function flip(path: string, at: number): void {
  const bytes = readFileSync(path)
  bytes[at]! ^= 4
  writeFileSync(path, bytes)
}

describe('an index that is', () => {
  it.each(ruins)('%s costs one reading of the segment, and is made anew', async (_, ruin) => {
    await twoSealed()
    const right = readFileSync(indexPath(1))
    const path = indexPath(1)
    ruin(path)
    const log = await open()
    expect(log.getSync(ENTRIES - 5).data.toString()).toBe(dataOf(ENTRIES - 5))
    expect(bytesRead()).toBeGreaterThan(log.segments()[0]!.bytes / 2)
    await expectEntries(log)
    await closed()
    expect(readFileSync(path).equals(right)).toBe(true)
    expect((await verifyWal(directory)).ok).toBe(true)
  })

  it.each(['get', 'getSync'] as const)('right by its checksums and wrong never gives a wrong entry: %s', async call => {
    await twoSealed()
    const path = indexPath(1)
    const right = readFileSync(path)
    const shifts = [8, 48, -8, 4096, -(2 ** 20), 2 ** 30].map(by => (slots: Int32Array) => slots.map(at => at + by / 8))
    for (const change of [...shifts, (slots: Int32Array) => slots.reverse(), (slots: Int32Array) => slots.fill(600)]) {
      writeFileSync(path, changed(right, change))
      const log = await open()
      for (let index = 5; index <= ENTRIES; index += 211)
        expect((await log[call](index)).data.toString()).toBe(dataOf(index))
      const seen: string[] = []
      for await (const { data } of log.replay({ from: 700, to: 800 })) seen.push(data.toString())
      expect(seen).toEqual(Array.from({ length: 101 }, (_, i) => dataOf(700 + i)))
      await closed()
    }
  })

  it('of another log with the same names is not believed', async () => {
    await twoSealed()
    const own = directory
    const path = indexPath(1)
    directory = join(directory, '..', 'other')
    await twoSealed()
    copyFileSync(indexPath(1), path)
    directory = own
    await expectEntries(await open())
  })

  it('of a segment that was cut since serves what is left of it', async () => {
    await twoSealed()
    let log = await open()
    await log.truncateAfter(ENTRIES + 1000)
    await fill(log, ENTRIES + 1500)
    await closed()
    log = await open()
    counting.clear()
    expect(log.getSync(ENTRIES + 900).data.toString()).toBe(dataOf(ENTRIES + 900))
    expect(bytesRead()).toBeLessThan(8192)
    await expectEntries(log, ENTRIES + 1500)
    expect((await verifyWal(directory)).ok).toBe(true)
  })

  it('older than what the segment holds is not believed', async () => {
    await twoSealed()
    const path = indexPath(1)
    const bytes = readFileSync(path)
    const { encodeIndex, decodeIndexHead } = await import('../../src/codec/metadata/segment-index.js')
    const head = decodeIndexHead(bytes)!
    const slots = new Int32Array(4).map((_, i) => bytes.readInt32LE(4096 + 4 * i))
    const stride = head.sections[0]!.parameter
    const older = { ...head, lastIndex: 4 * stride, endOffset: head.endOffset - 4096 }
    writeFileSync(path, encodeIndex(older, { stride, slots }))
    await expectEntries(await open())
    await closed()
    expect(readFileSync(path).equals(bytes)).toBe(true)
  })
})

/** An index with other places and right checksums. */
function changed(bytes: Buffer, change: (slots: Int32Array) => Int32Array): Buffer {
  const slots = change(new Int32Array((bytes.length - 4096) / 4).map((_, i) => bytes.readInt32LE(4096 + 4 * i)))
  return Buffer.concat([headOf(bytes, slots), Buffer.from(slots.buffer)])
}

function headOf(bytes: Buffer, slots: Int32Array): Buffer {
  const { encodeIndex, decodeIndexHead } = codec
  const head = decodeIndexHead(bytes)!
  return encodeIndex(head, { stride: head.sections[0]!.parameter, slots }).subarray(0, 4096)
}

const codec = await import('../../src/codec/metadata/segment-index.js')

describe('indexes', () => {
  it('go with their segments', async () => {
    await twoSealed()
    const log = await open()
    await log.truncateBefore(ENTRIES + 1)
    expect(indexes().map(name => Number(name.slice(0, 16)))).toEqual([2])
    await log.reset(1)
    expect(indexes()).toEqual([])
  })

  it('that are left over without one go at the next opening', async () => {
    await twoSealed()
    const orphan = join(directory, '0000000000000077-0000000000000001.idx')
    writeFileSync(orphan, 'left')
    writeFileSync(join(directory, 'index.tmp'), 'left')
    await open()
    expect(existsSync(orphan)).toBe(false)
    expect(readdirSync(directory)).not.toContain('index.tmp')
  })

  it('that cannot be written are told to the logger, and nothing else is different', async () => {
    const told: unknown[] = []
    const logger = { debug() {}, info() {}, error() {}, warn: (...given: unknown[]) => void told.push(given) }
    const { fileSystem } = counting
    const failing = new Proxy(fileSystem, {
      get: (fs, key) => {
        if (key !== 'rename') return Reflect.get(fs, key) as unknown
        return async (from: string, to: string) => {
          if (to.endsWith('.idx')) throw Object.assign(new Error('EIO: refused'), { code: 'EIO', errno: -5 })
          return fs.rename(from, to)
        }
      },
    })
    wal = await openBytes(failing, { directory, logger })
    await fill(wal, ENTRIES)
    await wal.rotate()
    await fill(wal, ENTRIES + 10)
    await expectEntries(wal, ENTRIES)
    await closed()
    expect(JSON.stringify(told)).toContain('index')
    expect(readdirSync(directory).filter(name => /idx|tmp/.test(name))).toEqual([])
    expect((await verifyWal(directory)).ok).toBe(true)
  })
})
