import { describe, expect, test } from 'vitest'
import { BLOCK_PAYLOAD_OFFSET, finishBlock } from '../../src/codec/metadata/block.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import {
  readSlots,
  TWO_SLOT_FILE_BYTES,
  TWO_SLOT_PAYLOAD_MAX_BYTES,
  TwoSlotFile,
} from '../../src/file-system/two-slot-file.js'

const PATH = '/dir/value'
const MAGIC = 'WALTEST1'
const SEEDS = 200

const payload = (text: string) => Buffer.from(text)

async function emptyDirectory(seed = 0): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem({ seed })
  await fs.createDirectory('/dir')
  await fs.syncDirectory('/')
  return fs
}

/** Publishes a file and syncs its directory. */
async function published(
  first: string | Buffer = 'value 1',
  diskSeed = 0,
): Promise<{ fs: SimulatedFileSystem; file: TwoSlotFile }> {
  const fs = await emptyDirectory(diskSeed)
  const file = await TwoSlotFile.publish(fs, PATH, MAGIC, typeof first === 'string' ? payload(first) : first)
  await fs.syncDirectory('/dir')
  return { fs, file }
}

async function valueIn(fs: SimulatedFileSystem): Promise<string> {
  const content = await TwoSlotFile.read(fs, PATH, MAGIC)
  return content.kind === 'ok' ? Buffer.from(content.payload).toString() : content.kind
}

async function opened(fs: SimulatedFileSystem): Promise<TwoSlotFile> {
  const result = await TwoSlotFile.open(fs, PATH, MAGIC)
  if (result.kind !== 'ok') throw new Error(`expected a value, got ${result.kind}`)
  return result.file
}

/** A payload that spans every sector of its slot, so that any torn write is detectable. */
function wide(text: string): Buffer {
  return Buffer.alloc(TWO_SLOT_PAYLOAD_MAX_BYTES, `${text} `)
}

async function wideValueIn(fs: SimulatedFileSystem): Promise<string> {
  return (await valueIn(fs)).split(' ', 1)[0] as string
}

/** Flips one bit in a slot's payload. */
function corruptSlot(fs: SimulatedFileSystem, slot: number): void {
  const bytes = fs.contents(PATH)
  bytes[slot * 4096 + 60]! ^= 1
  fs.place(PATH, bytes)
}

describe('TwoSlotFile', () => {
  test('is created at full size with its initial value', async () => {
    const { fs, file } = await published()
    expect(await valueIn(fs)).toBe('value 1')
    expect(await fs.stat(PATH)).toEqual({ kind: 'file', size: TWO_SLOT_FILE_BYTES })
    expect(await fs.list('/dir')).toEqual(['value'])
    expect(file.path).toBe(PATH)
  })

  test('returns the last value written, also after reopening', async () => {
    const { fs, file } = await published()
    for (let i = 2; i <= 5; i++) {
      await file.write(payload(`value ${i}`), { sync: true })
      expect(await valueIn(fs)).toBe(`value ${i}`)
    }
    await file.close()
    const next = await opened(fs)
    await next.write(payload('value 6'), { sync: true })
    await next.write(payload(''), { sync: true, both: true })
    expect(await valueIn(fs)).toBe('')
  })

  test('applies writes in call order and copies the payload', async () => {
    const { fs, file } = await published()
    const buffer = payload('mine')
    const first = file.write(buffer, { sync: false })
    buffer.fill('x')
    await first
    expect(await valueIn(fs)).toBe('mine')
    const writes = [0, 1, 2, 3, 4].map(i => file.write(payload(`${i}`), { sync: i % 2 === 0, both: i === 3 }))
    await file.close()
    await Promise.all(writes)
    expect(await valueIn(fs)).toBe('4')
  })

  test('accepts the maximum payload and rejects a larger one', async () => {
    const { fs, file } = await published()
    const largest = Buffer.alloc(TWO_SLOT_PAYLOAD_MAX_BYTES, 'x')
    await file.write(largest, { sync: true })
    expect(await valueIn(fs)).toBe(largest.toString())
    const tooLarge = Buffer.alloc(TWO_SLOT_PAYLOAD_MAX_BYTES + 1)
    await expect(file.write(tooLarge, { sync: true })).rejects.toThrow(RangeError)
    expect(await valueIn(fs)).toBe(largest.toString())
    await expect(TwoSlotFile.create(fs, '/dir/b', MAGIC, tooLarge, { sync: true })).rejects.toThrow(RangeError)
    expect(await fs.list('/dir')).toEqual(['value'])
  })

  test('falls back to the other slot if one is corrupt', async () => {
    const { fs, file } = await published('old')
    await file.write(payload('new'), { sync: true })
    corruptSlot(fs, 1)
    expect(await valueIn(fs)).toBe('new')
    const bytes = fs.contents(PATH)
    bytes[1 * 4096 + 60]! ^= 1
    bytes[0 * 4096 + 60]! ^= 1
    fs.place(PATH, bytes)
    expect(await valueIn(fs)).toBe('old')
  })

  test('survives corruption of either slot after writing both', async () => {
    for (const slot of [0, 1]) {
      const { fs, file } = await published('old')
      await file.write(payload('new'), { sync: true, both: true })
      corruptSlot(fs, slot)
      expect(await valueIn(fs)).toBe('new')
    }
  })

  test('overwrites the corrupt slot and preserves the valid one', async () => {
    for (const slot of [0, 1]) {
      const { fs } = await published('old')
      corruptSlot(fs, slot)
      const file = await opened(fs)
      await file.write(payload('new'), { sync: true })
      corruptSlot(fs, slot)
      expect(await valueIn(fs)).toBe('old')
    }
  })

  test('distinguishes a missing file from a corrupt one or a wrong magic', async () => {
    const { fs } = await published()
    expect(await TwoSlotFile.open(fs, '/dir/none', MAGIC)).toEqual({ kind: 'missing' })
    expect(await TwoSlotFile.read(fs, '/dir/none', MAGIC)).toEqual({ kind: 'missing' })
    expect(await TwoSlotFile.read(fs, PATH, 'WALTEST2')).toEqual({ kind: 'corrupt' })
    corruptSlot(fs, 0)
    corruptSlot(fs, 1)
    expect(await TwoSlotFile.open(fs, PATH, MAGIC)).toEqual({ kind: 'corrupt' })
    for (const size of [0, 4095, 8192]) {
      fs.place(PATH, Buffer.alloc(size))
      expect(await TwoSlotFile.read(fs, PATH, MAGIC)).toEqual({ kind: 'corrupt' })
    }
  })

  test('treats an oversized length as corruption despite a valid checksum', async () => {
    const { fs } = await published()
    const bytes = fs.contents(PATH)
    for (const slot of [0, 4096]) {
      bytes.writeUInt32LE(TWO_SLOT_PAYLOAD_MAX_BYTES + 1, slot + BLOCK_PAYLOAD_OFFSET + 8)
      finishBlock(bytes.subarray(slot, slot + 4096), MAGIC)
    }
    fs.place(PATH, bytes)
    expect(await TwoSlotFile.read(fs, PATH, MAGIC)).toEqual({ kind: 'corrupt' })
  })

  test('reports an unsupported version only for the newest valid slot', async () => {
    const { fs, file } = await published('old')
    await file.write(payload('new'), { sync: true })
    const bytes = fs.contents(PATH)
    finishBlock(bytes.subarray(4096), MAGIC, { version: 2 })
    fs.place(PATH, bytes)
    expect(await valueIn(fs)).toBe('new')
    finishBlock(bytes.subarray(0, 4096), MAGIC, { version: 1, incompatible: 4 })
    fs.place(PATH, bytes)
    expect(await TwoSlotFile.open(fs, PATH, MAGIC)).toEqual({ kind: 'unsupported', version: 1, incompatible: 4 })
    // With the newest slot corrupt, the unsupported older one becomes current.
    bytes[60]! ^= 1
    fs.place(PATH, bytes)
    expect(await TwoSlotFile.read(fs, PATH, MAGIC)).toEqual({ kind: 'unsupported', version: 2, incompatible: 0 })
  })

  test('rejects an existing path on create and replaces an orphan temporary file on publish', async () => {
    const { fs } = await published()
    await expect(TwoSlotFile.create(fs, PATH, MAGIC, payload('x'), { sync: true })).rejects.toMatchObject({
      code: 'EEXIST',
    })
    fs.place('/dir/b.tmp', Buffer.from('half'))
    await (await TwoSlotFile.publish(fs, '/dir/b', MAGIC, payload('b'))).close()
    expect(await TwoSlotFile.read(fs, '/dir/b', MAGIC)).toMatchObject({ kind: 'ok' })
    expect((await fs.list('/dir')).sort()).toEqual(['b', 'value'])
  })

  test('propagates I/O errors without leaking descriptors', async () => {
    const { fs, file } = await published()
    await file.close()
    fs.failNth(1, { filter: ({ kind }) => kind === 'read', error: 'EIO' })
    await expect(TwoSlotFile.open(fs, PATH, MAGIC)).rejects.toMatchObject({ code: 'EIO' })
    fs.failNth(1, { filter: ({ kind }) => kind === 'write', error: 'ENOSPC' })
    await expect(TwoSlotFile.create(fs, '/dir/b', MAGIC, payload('b'), { sync: true })).rejects.toMatchObject({
      code: 'ENOSPC',
    })
    await fs.unlink('/dir/b')
    await fs.unlink(PATH)
    // An open descriptor would keep the space allocated.
    expect(fs.usedBytes).toBe(0)
  })

  test('keeps the old value after a failed write and accepts the next write', async () => {
    const { fs, file } = await published('old')
    fs.failNth(1, { filter: ({ kind }) => kind === 'write' })
    await expect(file.write(payload('lost'), { sync: true })).rejects.toMatchObject({ code: 'EIO' })
    expect(await valueIn(fs)).toBe('old')
    await file.write(payload('new'), { sync: true })
    expect(await valueIn(fs.crash({ seed: 0 }))).toBe('new')
  })

  test('retries short writes and short reads', async () => {
    const { fs, file } = await published('old')
    fs.failNth(1, { filter: ({ kind }) => kind === 'write', shortWrite: 1000 })
    await file.write(payload('new'), { sync: true })
    fs.failNth(1, { filter: ({ kind }) => kind === 'read', shortRead: 50 })
    expect(await valueIn(fs)).toBe('new')
  })

  test('rereads a slot that appears torn during a concurrent write', async () => {
    const { fs, file } = await published('old')
    await file.write(payload('newer'), { sync: true })
    const intact = fs.contents(PATH)
    corruptSlot(fs, 0)
    const reader = await fs.open(PATH, 'read')
    const read = reader.read.bind(reader)
    let reads = 0
    reader.read = async (...request) => {
      const count = await read(...request)
      if (++reads === 1) fs.place(PATH, intact)
      return count
    }
    expect(await readSlots(reader, MAGIC)).toEqual({ kind: 'ok', payload: new Uint8Array(payload('newer')) })
  })
})

describe('TwoSlotFile after power loss', () => {
  /** Runs `workload` once, and checks many crash images taken during each operation. */
  async function forEachCrash(
    workload: (fs: SimulatedFileSystem, acknowledge: (value: string) => void) => Promise<void>,
    check: (after: SimulatedFileSystem, acknowledged: string) => Promise<void>,
  ): Promise<void> {
    const { fs, file } = await published(wide('0'))
    await file.close()
    const states: { after: SimulatedFileSystem; acknowledged: string }[] = []
    let acknowledged = '0'
    const takeImages = () => {
      for (let seed = 0; seed < SEEDS; seed++) states.push({ after: fs.crashImage({ seed }), acknowledged })
    }
    fs.onOperation = takeImages
    await workload(fs, value => {
      acknowledged = value
    })
    takeImages()
    expect(states.length).toBeGreaterThan(SEEDS)
    for (const state of states) await check(state.after, state.acknowledged)
  }

  test('holds the last synced value or the one being written', async () => {
    const seen = new Set<number>()
    await forEachCrash(
      async (fs, acknowledge) => {
        const file = await opened(fs)
        for (let i = 1; i <= 4; i++) {
          await file.write(wide(`${i}`), { sync: true, both: i === 3 })
          acknowledge(`${i}`)
        }
      },
      async (after, acknowledged) => {
        const value = await wideValueIn(after)
        seen.add(Number(value) - Number(acknowledged))
      },
    )
    expect([...seen].sort()).toEqual([0, 1])
  })

  test('never loses the last synced value to unsynced writes', async () => {
    await forEachCrash(
      async (fs, acknowledge) => {
        const file = await opened(fs)
        for (let i = 1; i <= 8; i++) {
          await file.write(wide(`${i}`), { sync: i % 4 === 0 })
          if (i % 4 === 0) acknowledge(`${i}`)
        }
      },
      async (after, acknowledged) => {
        expect(Number(await wideValueIn(after))).toBeGreaterThanOrEqual(Number(acknowledged))
      },
    )
  })

  test('syncs the value read at open before overwriting the other slot', async () => {
    for (let diskSeed = 0; diskSeed < 20; diskSeed++) {
      const { fs, file } = await published(wide('old'), diskSeed)
      await file.write(wide('shown'), { sync: false })
      fs.failWriteBack(PATH, { reported: 'nobody' })
      const restarted = fs.kill()
      expect(await wideValueIn(restarted)).toBe('shown')
      const images: SimulatedFileSystem[] = []
      restarted.onOperation = () => {
        for (let seed = 0; seed < 20; seed++) images.push(restarted.crashImage({ seed }))
      }
      const next = await opened(restarted)
      await next.write(wide('new'), { sync: true })
      for (const after of images) expect(['old', 'shown', 'new']).toContain(await wideValueIn(after))
      expect(await wideValueIn(restarted.crash({ seed: 0 }))).toBe('new')
    }
  })

  test('always syncs a write of both slots and never an unsynced write', async () => {
    const { fs, file } = await published(wide('old'))
    let syncs = 0
    fs.onOperation = ({ kind }) => {
      if (kind === 'sync') syncs++
    }
    await file.write(wide('new'), { sync: false })
    expect(syncs).toBe(0)
    expect(await wideValueIn(fs.crashImage({ seed: 0 }))).toBe('old')
    await file.write(wide('newest'), { sync: false, both: true })
    expect(syncs).toBe(2)
    expect(await wideValueIn(fs.crash({ seed: 0 }))).toBe('newest')
  })

  test('is either complete or absent after publish', async () => {
    const fs = await emptyDirectory()
    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => {
      for (let seed = 0; seed < SEEDS; seed++) images.push(fs.crashImage({ seed }))
    }
    await TwoSlotFile.publish(fs, PATH, MAGIC, wide('intact'))
    await fs.syncDirectory('/dir')
    const seen = new Set<string>()
    for (const after of images) seen.add(await wideValueIn(after))
    expect([...seen].sort()).toEqual(['intact', 'missing'])
    expect(await wideValueIn(fs.crash({ seed: 0 }))).toBe('intact')
  })
})
