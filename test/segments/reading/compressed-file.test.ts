import { randomBytes } from 'node:crypto'
import { gunzipSync } from 'node:zlib'
import { describe, expect, it } from 'vitest'
import { FOOTER_BYTES, inflateStart } from '../../../src/codec/compression/members.js'
import { resize } from '../../../src/common/tuning.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { readFully, readFullySync } from '../../../src/file-system/transfer.js'
import { CompressedFile } from '../../../src/segments/reading/compressed-file.js'
import { openSegment, openSegmentSync } from '../../../src/segments/reading/open-segment.js'
import { compressed } from '../../helpers/compressed.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'

const BLOCK = 16 << 10
const PATH = '/segment.wal'

const text = (length: number) => Buffer.from(randomBytes(length).toString('hex').slice(0, length))

function diskWith(bytes: Buffer): SimulatedFileSystem {
  const fs = new SimulatedFileSystem()
  fs.place(PATH, bytes)
  return fs
}

/** Reads a range both asynchronously and synchronously, and checks that the results agree. */
async function readRange(stored: Buffer, position: number, length: number): Promise<Buffer> {
  const fs = diskWith(stored)
  const [buffer, bufferSync] = [Buffer.alloc(length), Buffer.alloc(length)]
  const count = await readFully(await openSegment(fs, PATH), buffer, length, position)
  expect(readFullySync(openSegmentSync(fs, PATH), bufferSync, length, position)).toBe(count)
  expect(buffer.equals(bufferSync)).toBe(true)
  return buffer.subarray(0, count)
}

/** Offset of the member of block `block`. */
function memberOffset(stored: Buffer, block: number): number {
  let offset = 0
  for (let i = 0; i < block; i++) offset += stored.readUInt16LE(offset + 16) + 1
  return offset
}

describe('a compressed segment', () => {
  it.each([1, BLOCK - 1, BLOCK, BLOCK + 1, 5 * BLOCK])('of %i bytes is a gzip file of odd size', async size => {
    for (const original of [text(size), randomBytes(size), Buffer.alloc(size)]) {
      const stored = await compressed(original.subarray(0, 7), original.subarray(7))
      expect(gunzipSync(stored).equals(original)).toBe(true)
      expect(stored.length % 2).toBe(1)
      expect((await readRange(stored, 0, size + 10)).equals(original)).toBe(true)
    }
  })

  it('returns every range at its original offset', async () => {
    const original = text(5 * BLOCK + 100)
    const stored = await compressed(original)
    const points = [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 4 * BLOCK + 5, original.length, original.length + 9]
    for (const from of points)
      for (const to of points.filter(point => point >= from))
        expect((await readRange(stored, from, to - from)).equals(original.subarray(from, to))).toBe(true)
  })

  it('reads a block table that spans several members', async () => {
    const original = text(17_000 * 2)
    const restore = resize({ compressedBlockBytes: 2 })
    const stored = await compressed(original).finally(restore)
    const counting = new CountingFileSystem(diskWith(stored))
    const file = await openSegment(counting.fileSystem, PATH)
    expect(counting.calls(/^read /)).toBe(3)
    const end = Buffer.alloc(5)
    await readFully(file, end, 5, original.length - 5)
    expect(end).toEqual(original.subarray(-5))
  })

  it('rebuilds a block table that is corrupt or cut off', async () => {
    const original = text(2 * BLOCK + 100)
    const stored = await compressed(original)
    for (let at = memberOffset(stored, 3); at < stored.length; at++) {
      const flipped = Buffer.from(stored)
      flipped[at]! ^= 1 << (at % 8)
      for (const bytes of [flipped, stored.subarray(0, at)]) {
        const file = await openSegment(diskWith(bytes), PATH, original.length)
        const end = Buffer.alloc(200)
        expect(await readFully(file, end, 200, original.length - 150)).toBe(150)
        expect(end.subarray(0, 150)).toEqual(original.subarray(-150))
      }
    }
  })

  it.each([0, 2, 4])('reads corrupt block %i as 0xFF and the others unchanged', async block => {
    const original = text(5 * BLOCK)
    const stored = await compressed(original)
    stored.fill(0, memberOffset(stored, block), memberOffset(stored, block) + 100)
    const expected = Buffer.from(original).fill(0xff, block * BLOCK, (block + 1) * BLOCK)
    expect((await readRange(stored, 0, original.length)).equals(expected)).toBe(true)
  })

  it('yields its first bytes if corruption follows them', async () => {
    const original = text(BLOCK)
    const start = (await compressed(original)).subarray(0, 4096)
    for (const fill of [0, 0x55, 0xff])
      expect(inflateStart(Buffer.from(start).fill(fill, 1024)).subarray(0, 1024)).toEqual(original.subarray(0, 1024))
  })

  it('ends before a block that was cut off', async () => {
    const stored = await compressed(text(3 * BLOCK))
    const file = await openSegment(diskWith(stored.subarray(0, memberOffset(stored, 2) + 50)), PATH)
    expect(await file.size()).toBe(2 * BLOCK)
  })
})

describe('an uncompressed segment', () => {
  it('is opened without a read if its size is even', async () => {
    const counting = new CountingFileSystem(diskWith(Buffer.alloc(5000, 'WALRUSSG')))
    await openSegment(counting.fileSystem, PATH, 5000)
    openSegmentSync(counting.fileSystem, PATH, 4096)
    expect(counting.calls(/^read/)).toBe(0)
  })

  it('is not mistaken for a compressed one if its last entry is one', async () => {
    const payload = await compressed(text(100))
    expect(payload.length).toBeGreaterThan(FOOTER_BYTES)
    for (const start of ['WALRUSSG', '{"kind":'])
      expect(await openSegment(diskWith(Buffer.concat([Buffer.from(start), payload])), PATH)).not.toBeInstanceOf(
        CompressedFile,
      )
  })
})
