import { describe, expect, test } from 'vitest'
import type { File } from '../../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'

const ZEROS = '\0\0\0\0'
const BLOCK = 4096

const isSync = ({ kind }: SimulatedOperation) => kind === 'sync'

async function put(file: File, text: string, position = 0): Promise<number> {
  return file.write(Buffer.from(text), 0, text.length, position)
}

/** A file with a durable name and these durable contents. */
async function durableFile(fs: SimulatedFileSystem, text: string, path = '/a'): Promise<File> {
  const file = await fs.open(path, 'create')
  await put(file, text)
  await file.sync()
  await fs.syncDirectory('/')
  return file
}

/** Creates a file whose last four bytes were lost by a failed fsync. */
async function afterFailedSync(seed: number): Promise<{ fs: SimulatedFileSystem; file: File }> {
  const fs = new SimulatedFileSystem({ seed })
  const file = await durableFile(fs, 'x'.repeat(BLOCK))
  await put(file, 'lost', BLOCK)
  fs.failNth(1, { filter: isSync })
  await expect(file.sync()).rejects.toMatchObject({ code: 'EIO', errno: -5, path: '/a' })
  return { fs, file }
}

function tail(fs: SimulatedFileSystem, path = '/a'): string {
  return fs.contents(path).toString('latin1', BLOCK)
}

/** Reports, for many seeds, whether the last four bytes are durable after the repair. */
async function survivesRepair(repair: (fs: SimulatedFileSystem, file: File) => Promise<string>): Promise<boolean> {
  for (let seed = 0; seed < 40; seed++) {
    const { fs, file } = await afterFailedSync(seed)
    const path = await repair(fs, file)
    if (tail(fs.crash({ seed: 0 }), path) !== 'lost') return false
  }
  return true
}

describe('after a failed fsync', () => {
  test('the data is lost although reads return it and the next fsync succeeds', async () => {
    const lost = await survivesRepair(async (fs, file) => {
      expect(tail(fs)).toBe('lost')
      await file.sync()
      await file.sync()
      return '/a'
    })
    expect(lost).toBe(false)
  })

  test('another process sees no error either', async () => {
    const { fs } = await afterFailedSync(1)
    const next = fs.kill()
    const file = await next.open('/a', 'write')
    await file.sync()
    expect(tail(next)).toBe('lost')
    expect(tail(next.crash({ seed: 1 }))).not.toBe('lost')
  })

  test('rewriting an appended range in place does not persist it', async () => {
    const safe = await survivesRepair(async (_, file) => {
      await put(file, 'lost', BLOCK)
      await file.sync()
      return '/a'
    })
    expect(safe).toBe(false)
    const { fs, file } = await afterFailedSync(1)
    await put(file, 'lost', BLOCK)
    expect(tail(fs.crash({ seed: 1 }))).not.toBe('lost')
  })

  test('data beyond the durable file size is invisible after a crash', async () => {
    for (let seed = 0; seed < 40; seed++) {
      const after = (await afterFailedSync(seed)).fs.crash({ seed: 0 })
      expect(tail(after)).toBe('')
      await put(await after.open('/a', 'write'), 'end', BLOCK + 4)
      expect(tail(after)).toBe(`${ZEROS}end`)
    }
  })

  test('truncating to the durable size and rewriting is safe', async () => {
    const safe = await survivesRepair(async (_, file) => {
      await file.truncate(BLOCK)
      await put(file, 'lost', BLOCK)
      await file.sync()
      return '/a'
    })
    expect(safe).toBe(true)
  })

  test('copying to another file is safe', async () => {
    const safe = await survivesRepair(async fs => {
      await durableFile(fs, fs.contents('/a').toString(), '/b')
      return '/b'
    })
    expect(safe).toBe(true)
  })

  test('rewriting preallocated space is safe, but only retrying the fsync is not', async () => {
    const outcomes = new Set<string>()
    for (let seed = 0; seed < 40; seed++) {
      const fs = new SimulatedFileSystem({ seed })
      const file = await durableFile(fs, 'x'.repeat(BLOCK) + ZEROS)
      await put(file, 'lost', BLOCK)
      fs.failNth(1, { filter: isSync })
      await expect(file.sync()).rejects.toMatchObject({ code: 'EIO' })
      await file.sync()
      outcomes.add(tail(fs.crashImage({ seed: 0 })))
      await put(file, 'lost', BLOCK)
      await file.sync()
      expect(tail(fs.crash({ seed: 0 }))).toBe('lost')
    }
    expect(outcomes).toContain(ZEROS)
  })

  test('a direct read returns the on-disk contents', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, '\0'.repeat(2 * BLOCK))
    await put(file, 'lost', BLOCK)
    fs.failNth(1, { filter: isSync })
    await expect(file.sync()).rejects.toMatchObject({ code: 'EIO' })
    const buffer = Buffer.from(new ArrayBuffer(BLOCK))
    await (await fs.open('/a', 'read', { direct: true })).read(buffer, 0, BLOCK, BLOCK)
    expect(buffer.toString('latin1', 0, 4)).toBe(ZEROS)
    await file.read(buffer, 0, BLOCK, BLOCK)
    expect(buffer.toString('latin1', 0, 4)).toBe('lost')
    await put(file, 'back', BLOCK)
    await (await fs.open('/a', 'read', { direct: true })).read(buffer, 0, BLOCK, BLOCK)
    expect(buffer.toString('latin1', 0, 4)).toBe('back')
  })
})

describe('a failed writeback', () => {
  test('is reported once, to the next fsync of any process', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'x'.repeat(BLOCK))
    await put(file, 'lost', BLOCK)
    fs.failWriteBack('/a', { reported: 'next-sync' })
    const next = fs.kill()
    expect(tail(next)).toBe('lost')
    const [one, other] = [await next.open('/a', 'write'), await next.open('/a', 'write')]
    await expect(one.sync()).rejects.toMatchObject({ code: 'EIO' })
    await other.sync()
    await one.sync()
    expect(tail(next.crash({ seed: 1 }))).not.toBe('lost')
  })

  test('may already have been reported to a dead process', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'x'.repeat(BLOCK))
    await put(file, 'lost', BLOCK)
    fs.failWriteBack('/a', { reported: 'nobody' })
    await file.sync()
    expect(tail(fs)).toBe('lost')
    expect(tail(fs.crash({ seed: 1 }))).not.toBe('lost')
    expect(() => fs.failWriteBack('/b', { reported: 'nobody' })).toThrow(/ENOENT/)
  })
})

describe('failNth', () => {
  test('fails the nth matching operation once and counts it', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    const fault = fs.failNth(2, { filter: ({ kind }) => kind === 'write', error: 'EFBIG' })
    expect(await put(file, 'x')).toBe(1)
    await file.sync()
    expect(fault.fired).toBe(0)
    await expect(put(file, 'y')).rejects.toMatchObject({ code: 'EFBIG', errno: -27 })
    expect(await put(file, 'z', 1)).toBe(1)
    expect(fault.fired).toBe(1)
    expect(fs.contents('/a').toString()).toBe('xzc')
  })

  test('counts every kind of call when it has no filter', async () => {
    const fs = new SimulatedFileSystem()
    await durableFile(fs, 'abc')
    const calls = [
      () => fs.list('/'),
      () => fs.stat('/a'),
      () => fs.open('/a', 'read'),
      () => fs.open('/b', 'create'),
      () => fs.createDirectory('/d'),
      () => fs.rename('/a', '/c'),
      () => fs.unlink('/a'),
      () => fs.link('/a', '/c'),
      () => fs.syncDirectory('/'),
      () => fs.lock('/lock', 'me'),
      async () => fs.openSync('/a'),
    ]
    for (const call of calls) {
      fs.failNth(1, { error: 'EMFILE' })
      await expect(call()).rejects.toMatchObject({ code: 'EMFILE', errno: -24 })
    }
    expect(await fs.list('/')).toEqual(['a'])
  })

  test('keeps failing until clearFaults() if sticky', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    const fault = fs.failNth(2, { filter: ({ kind }) => kind === 'write', error: 'ENOSPC', sticky: true })
    await put(file, 'x')
    for (let i = 0; i < 3; i++) await expect(put(file, 'y')).rejects.toMatchObject({ code: 'ENOSPC', errno: -28 })
    expect(fault.fired).toBe(3)
    fs.clearFaults()
    expect(await put(file, 'z')).toBe(1)
  })

  test('formats an unnamed errno as Node.js 20 does', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    fs.failNth(1, { error: -122 })
    await expect(put(file, 'x')).rejects.toMatchObject({ errno: -122, code: 'Unknown system error -122' })
  })

  test('can apply an operation and still report failure', async () => {
    const fs = new SimulatedFileSystem()
    await durableFile(fs, 'abc')
    fs.failNth(1, { error: 'EIO', applied: true })
    await expect(fs.rename('/a', '/b')).rejects.toMatchObject({ code: 'EIO' })
    expect(await fs.list('/')).toEqual(['b'])
  })

  test('makes writes and reads short', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abcdef')
    fs.failNth(1, { shortWrite: 2 })
    expect(await put(file, 'XYZ')).toBe(2)
    expect(fs.contents('/a').toString()).toBe('XYcdef')
    fs.failNth(1, { shortRead: 3 })
    const buffer = Buffer.alloc(6)
    expect(await file.read(buffer, 0, 6, 0)).toBe(3)
    expect(buffer.toString()).toBe('XYc\0\0\0')
    fs.failNth(1, { shortRead: 1 })
    expect(file.readSync(buffer, 0, 6, 0)).toBe(1)
  })

  test('two faults both count every call', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    fs.failNth(1, { error: 'EIO' })
    fs.failNth(2, { error: 'EFBIG' })
    await expect(put(file, 'x')).rejects.toMatchObject({ code: 'EIO' })
    await expect(put(file, 'x')).rejects.toMatchObject({ code: 'EFBIG' })
    expect(await put(file, 'x')).toBe(1)
  })
})

describe('a full disk', () => {
  test('limits what a failed O_DSYNC write leaves', async () => {
    const used: number[] = []
    for (let seed = 0; seed < 20; seed++) {
      const fs = new SimulatedFileSystem({ seed, capacityBytes: 2 * BLOCK })
      const file = await fs.open('/a', 'create', { dsync: true })
      fs.failNth(1)
      await expect(put(file, 'x'.repeat(8 * BLOCK))).rejects.toMatchObject({ code: 'EIO' })
      used.push(fs.usedBytes)
    }
    expect(Math.max(...used)).toBe(2 * BLOCK)
  })

  test.each(['crashImage', 'killImage'] as const)('limits what the writes in flight leave in a %s()', async image => {
    const fs = new SimulatedFileSystem({ capacityBytes: 2 * BLOCK })
    const files = [await durableFile(fs, '', '/a'), await durableFile(fs, '', '/b')]
    const writes = files.map(file => put(file, 'x'.repeat(8 * BLOCK)))
    const used = Array.from({ length: 20 }, (_, seed) => fs[image]({ seed }).usedBytes)
    await Promise.allSettled(writes)
    expect(Math.max(...used)).toBe(2 * BLOCK)
  })

  test('causes a short write, then ENOSPC until space is freed', async () => {
    const fs = new SimulatedFileSystem({ capacityBytes: 3 * BLOCK })
    const other = await durableFile(fs, 'o', '/o')
    const file = await durableFile(fs, 'x'.repeat(BLOCK))
    expect(fs.usedBytes).toBe(2 * BLOCK)
    expect(await put(file, 'y'.repeat(3 * BLOCK), BLOCK - 10)).toBe(BLOCK + 10)
    await expect(put(file, 'z', 2 * BLOCK)).rejects.toMatchObject({ code: 'ENOSPC', errno: -28, syscall: 'write' })
    expect(await put(file, 'z'.repeat(10), BLOCK)).toBe(10)
    await fs.unlink('/o')
    await expect(put(file, 'z', 2 * BLOCK)).rejects.toMatchObject({ code: 'ENOSPC' })
    await other.close()
    expect(await put(file, 'z', 2 * BLOCK)).toBe(1)
    await file.truncate(BLOCK)
    expect(fs.usedBytes).toBe(BLOCK)
    fs.capacityBytes = BLOCK
    await expect(put(file, 'z', BLOCK)).rejects.toMatchObject({ code: 'ENOSPC' })
    expect((await fs.crash({ seed: 0 }).stat('/a'))?.size).toBe(BLOCK)
  })
})

describe('misuse detection', () => {
  test('rejects a buffer that changes during its write', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    const buffer = Buffer.from('xyz')
    const write = file.write(buffer, 0, 3, 0)
    buffer[1] = 0
    await expect(write).rejects.toMatchObject({ code: 'SIM_MISUSE' })
  })

  test('rejects overlapping concurrent writes', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abcdef')
    const calls = [put(file, 'xy', 0), put(file, '!', 1), file.truncate(1), put(file, 'z', 2)]
    const misuse = { status: 'rejected', reason: { code: 'SIM_MISUSE' } }
    const done = { status: 'fulfilled' }
    expect(await Promise.allSettled(calls)).toMatchObject([done, misuse, misuse, done])
    expect(fs.contents('/a').toString()).toBe('xyzdef')
  })

  test('rejects a range outside the buffer', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    await expect(file.write(Buffer.alloc(3), 1, 3, 0)).rejects.toThrow(RangeError)
    await expect(file.read(Buffer.alloc(3), 0, 4, 0)).rejects.toThrow(RangeError)
  })
})

describe('a slow disk', () => {
  test('delays an operation until the hook resolves', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    let release = () => {}
    fs.slow = ({ kind }) => (kind === 'write' ? new Promise<void>(resolve => (release = resolve)) : undefined)
    const write = put(file, 'XYZ')
    expect(await fs.list('/')).toEqual(['a'])
    expect(fs.contents('/a').toString()).toBe('abc')
    release()
    expect(await write).toBe(3)
    expect(fs.contents('/a').toString()).toBe('XYZ')
  })

  test('rejects and discards the operation if the hook rejects', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    fs.slow = () => Promise.reject(new Error('gone'))
    await expect(put(file, 'XYZ')).rejects.toThrow('gone')
    fs.slow = undefined
    expect(fs.crash({ seed: 1 }).contents('/a').toString()).toBe('abc')
  })
})

describe('direct modification by a test', () => {
  test('is durable', async () => {
    const fs = new SimulatedFileSystem()
    const file = await durableFile(fs, 'abc')
    fs.place('/a', Buffer.from('rotten'))
    fs.place('/b', Buffer.from('foreign'))
    fs.placeOther('/c')
    expect((await fs.list('/')).sort()).toEqual(['a', 'b', 'c'])
    await put(file, 'R')
    const after = fs.crash({ seed: 0 })
    expect(after.contents('/a').toString()).toBe('rotten')
    expect(after.contents('/b').toString()).toBe('foreign')
    after.remove('/a')
    expect((await after.crash({ seed: 0 }).list('/')).sort()).toEqual(['b', 'c'])
  })
})
