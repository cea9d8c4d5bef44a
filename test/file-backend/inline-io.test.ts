import { renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { File, FileSystem } from '../../src/common/backend/file-system.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { nextTurn } from '../../src/util/timers.js'
import { CountingFileSystem } from '../helpers/disks/counting-file-system.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const track = closeAfterEach(() => undefined)
const SCATTERED = Array.from({ length: 20 }, (_, i) => 200 - 9 * i)

/** A log of 200 entries. `disk` sets the latency and the error of synchronous segment reads and writes. */
async function setUp(options: LogOptions = {}) {
  const clock = new ManualClock()
  const fs = new SimulatedFileSystem()
  const disk: { latencyMs: number; error?: Error | undefined } = { latencyMs: 0 }
  const slowDown = (file: File) => {
    for (const method of ['readSync', 'writeSync'] as const) {
      const original = file[method]!.bind(file)
      file[method] = (...args) => {
        clock.block(disk.latencyMs)
        if (disk.error) throw disk.error
        return original(...args)
      }
    }
    return file
  }
  const open = fs.open.bind(fs)
  fs.open = (...args) => (args[0].endsWith('.wal') ? open(...args).then(slowDown) : open(...args))
  const counting = new CountingFileSystem(fs)
  const wal = track(
    await openLog(counting.fileSystem, {
      clock,
      inlineIo: true,
      readCacheBytes: 0,
      sync: { intervalMs: 60_000 },
      ...options,
    }),
  )
  await wal.appendBatch(Array.from({ length: 200 }, (_, i) => `entry ${i + 1}`))
  await wal.get(1)
  /** Each returns its number of synchronous calls. */
  const read = async () => {
    counting.clear()
    expect((await wal.getMany(SCATTERED)).map(({ data }) => data)).toEqual(SCATTERED.map(index => `entry ${index}`))
    return counting.calls(/^readSync segment/)
  }
  const write = async (data = 'entry') => {
    counting.clear()
    for (let i = 0; i < 20; i++) await wal.append(data)
    return counting.calls(/^writeSync segment/)
  }
  return { fs, clock, wal, disk, read, write }
}

describe.each(['read', 'write'] as const)('an inline %s', operation => {
  it('falls back to the thread pool after one slow call, and is tried again later', async () => {
    const { clock, disk, [operation]: run } = await setUp()
    expect(await run()).toBe(20)
    disk.latencyMs = 30
    expect(await run()).toBe(1)
    await nextTurn()
    expect(await run()).toBe(0)
    disk.latencyMs = 0
    clock.block(10_000)
    expect(await run()).toBe(20)
  })

  it('backs off briefly after an isolated slow call, and longer if it repeats', async () => {
    const { clock, disk, [operation]: run } = await setUp()
    for (let i = 0; i < 5; i++) await run()
    disk.latencyMs = 30
    for (const expectedCalls of [1, 1, 0]) {
      expect(await run()).toBe(expectedCalls)
      clock.block(100)
      await nextTurn()
    }
  })

  it.each([false, undefined])('is not used on a custom file system with inlineIo: %s', async inlineIo => {
    expect(await (await setUp({ inlineIo }))[operation]()).toBe(0)
  })
})

describe('inline reads', () => {
  it('return the entries that getMany() was called with if its array changes during their pause', async () => {
    const { disk, wal } = await setUp()
    disk.latencyMs = 0.25
    const indexes = [...SCATTERED]
    const reading = wal.getMany(indexes)
    indexes.fill(1)
    expect((await reading).map(({ index }) => index)).toEqual(SCATTERED)
  })

  it('let the event loop run at the time budget, and then continue', async () => {
    const { disk, read } = await setUp()
    disk.latencyMs = 0.25
    const order: unknown[] = []
    await Promise.all([read().then(calls => order.push(calls)), nextTurn().then(() => order.push('event loop'))])
    expect(order).toEqual(['event loop', 20])
  })

  it('are retried in the thread pool after an error', async () => {
    const { disk, read } = await setUp()
    disk.error = new Error('EIO')
    expect(await read()).toBeGreaterThan(0)
  })
})

describe('inline writes', () => {
  it("are not used for large commits or with sync: 'always'", async () => {
    expect(await (await setUp()).write('x'.repeat(20_000))).toBe(0)
    expect(await (await setUp({ sync: 'always', dsync: false })).write()).toBe(0)
  })

  it('pause on ENOSPC, resume, and survive power loss after sync()', async () => {
    const { fs, wal, disk } = await setUp()
    disk.error = Object.assign(new Error('ENOSPC'), { code: 'ENOSPC', errno: -28 })
    const appended = wal.append('last')
    await new Promise(resolve => wal.once('pause', resolve))
    expect(wal.committedIndex).toBe(200)
    disk.error = undefined
    await wal.resume()
    expect(await appended).toBe(201)
    await wal.sync()
    expect(track(await openLog(fs.crashImage({ seed: 0 }))).getSync(201).data).toBe('last')
  })

  it('fail the log on EIO', async () => {
    const { wal, disk } = await setUp()
    disk.error = Object.assign(new Error('EIO'), { code: 'EIO', errno: -5 })
    await expect(wal.append('lost')).rejects.toMatchObject({ code: 'WAL_FAILED' })
  })
})

describe('an inline ownership check', () => {
  /** A log on the real disk. `checks` records where each check ran. */
  async function openChecked({ isLocal = true, inlineIo = true } = {}) {
    const clock = new ManualClock()
    const disk = { latencyMs: 0 }
    const checks: string[] = []
    const fileSystem: FileSystem = {
      ...nodeFileSystem,
      isLocal: async () => isLocal,
      identify(paths) {
        checks.push('pool')
        return nodeFileSystem.identify!(paths)
      },
      identifySync(paths) {
        checks.push('inline')
        clock.block(disk.latencyMs)
        return nodeFileSystem.identifySync!(paths)
      },
    }
    const directory = tempDirectory('inline-io')
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const wal = track(await openLog(directory, { fileSystem, clock, inlineIo }))
    await wal.append('first')
    clock.block(1000)
    checks.length = 0
    return { wal, clock, disk, checks }
  }

  it.each([
    [{}, 'inline'],
    [{ isLocal: false }, 'pool'],
    [{ inlineIo: false }, 'pool'],
  ])('needs inlineIo and a local file system: %j', async (options, expected) => {
    const { wal, checks } = await openChecked(options)
    await wal.append('occasional')
    expect(checks).toEqual([expected])
  })

  it('falls back to the thread pool after one slow call, and is tried again later', async () => {
    const { wal, clock, disk, checks } = await openChecked()
    disk.latencyMs = 30
    await wal.sync()
    await wal.sync()
    clock.block(10_000)
    await wal.sync()
    expect(checks).toEqual(['inline', 'pool', 'inline'])
  })

  it('lets the event loop run in a loop of sync()', async () => {
    const { wal, checks } = await openChecked()
    // The write queue starts in a new turn, but then keeps running if each call directly follows the previous one.
    await wal.sync()
    let hasTurned = false
    setImmediate(() => {
      hasTurned = true
    })
    for (let i = 0; i < 10; i++) await wal.sync()
    expect(hasTurned).toBe(true)
    expect(new Set(checks)).toEqual(new Set(['inline']))
  })

  it('rejects an append after a file was moved away', async () => {
    const { wal, checks } = await openChecked()
    renameSync(join(wal.directory, 'manifest'), join(wal.directory, 'moved'))
    await expect(wal.append('lost')).rejects.toMatchObject({ code: 'WAL_FAILED' })
    expect(checks).toEqual(['inline'])
  })
})
