import { describe, expect, it, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem, type SimulatedOperation } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { range } from '../../helpers/log-fixture.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

async function setUp(options: WalOptions = {}) {
  const fs = new SimulatedFileSystem()
  const disk = new DiskSwitch(fs)
  const clock = new ManualClock()
  const open = () => openLog(fs, { clock, ...options })
  const wal = await open()
  await wal.append('acknowledged')
  return { fs, disk, clock, wal, open }
}

async function paused(options?: WalOptions) {
  const fixture = await setUp(options)
  fixture.disk.set('full')
  const pending = fixture.wal.append('pending')
  pending.catch(() => undefined)
  await until(() => fixture.wal.status === 'paused')
  return { ...fixture, pending }
}

describe('a log on a full disk', () => {
  it.each([['never'], [{ intervalMs: 50 }]] as const)(
    'can fsync committed entries and close a consumer: sync %j',
    async sync => {
      const { clock, disk, wal } = await setUp({ sync })
      const consumer = wal.consumer('view')
      const chunks = consumer.chunks()
      await chunks.next()
      const first = consumer.checkpoint(wal.committedIndex)
      clock.advance(1000)
      await first
      await wal.append('written')
      await chunks.next()
      disk.set('full')
      const pending = walError(wal.append('pending'), 'WAL_NO_SPACE')
      const checkpoint = consumer.checkpoint(wal.committedIndex)
      await until(() => wal.status === 'paused')
      await consumer.close()
      await checkpoint
      expect(wal.durableIndex).toBe(2)
      await wal.append('more').catch(() => undefined)
      await wal.waitForDurable(2)
      await wal.close()
      await pending
    },
  )
})

it('truncated segments are not deleted until the manifest update succeeds', async () => {
  const { fs, wal } = await setUp()
  await wal.rotate()
  await wal.append('truncated')
  const names = async () => (await fs.list('/log')).filter(name => name.endsWith('.wal'))
  const before = await names()
  fs.failNth(1, {
    error: 'ENOSPC',
    sticky: true,
    filter: ({ kind, path }) => kind === 'write' && path.includes('manifest'),
  })
  await wal.truncateAfter(1)
  expect(await names()).toEqual(expect.arrayContaining(before))
  fs.clearFaults()
  await wal.append('again')
  await wal.rotate()
  await wal.truncateAfter(1)
  expect(await names()).not.toContain(before[1])
  await wal.close()
})

it('reserved space is not released for errors other than ENOSPC', async () => {
  const { fs, wal } = await setUp()
  const reserved = async () =>
    (await fs.list('/log')).filter(name => name.startsWith('reserve') && fs.contents(`/log/${name}`).length > 0)
  expect(await reserved()).toHaveLength(4)
  fs.failNth(1, { error: 'EIO', filter: ({ kind, path }) => kind === 'write' && path.includes('manifest') })
  await walError(wal.truncateBefore(2), 'WAL_FAILED')
  expect(await reserved()).toHaveLength(4)
  await wal.close().catch(() => undefined)
})

it.each(['open', 'paused'])('appends do not get the reserve that a checkpoint released while %s', async status => {
  const { fs, wal } = await setUp({ sync: 'never', reserveBytes: 256 << 10 })
  fs.capacityBytes = fs.usedBytes
  if (status === 'open') await wal.consumer('sink').seek(2)
  wal.submit('x'.repeat(30_000))
  await until(() => wal.status === 'paused' || wal.committedIndex === 2)
  if (status === 'paused') await wal.consumer('sink').seek(2)
  await walError(wal.resume(), 'WAL_NO_SPACE')
  await walError(wal.close(), 'WAL_NO_SPACE')
})

it('a retry does not get the reserve that a running checkpoint has released', async () => {
  const { fs, wal } = await setUp({ sync: 'never', reserveBytes: 256 << 10 })
  fs.capacityBytes = fs.usedBytes
  wal.submit('x'.repeat(30_000))
  await until(() => wal.status === 'paused')
  fs.slow = ({ path }) => (path.includes('sink') ? turns(20) : undefined)
  const stored = wal.consumer('sink').seek(2)
  await until(() => fs.capacityBytes - fs.usedBytes > 30_000)
  await Promise.all([walError(wal.resume(), 'WAL_NO_SPACE'), stored])
  await walError(wal.close(), 'WAL_NO_SPACE')
})

it('appends do not get the reserve that a failed checkpoint has released', async () => {
  const { fs, wal } = await setUp({ sync: 'never', reserveBytes: 256 << 10 })
  fs.capacityBytes = fs.usedBytes
  wal.submit('x'.repeat(30_000))
  await until(() => wal.status === 'paused')
  fs.failNth(1, {
    error: 'ENOSPC',
    sticky: true,
    filter: ({ kind, path }) => kind === 'write' && path.includes('sink'),
  })
  await walError(wal.consumer('sink').seek(2), 'WAL_NO_SPACE')
  fs.clearFaults()
  await walError(wal.resume(), 'WAL_NO_SPACE')
  await walError(wal.close(), 'WAL_NO_SPACE')
})

it('reserveBytes: 0 deletes existing reserve files', async () => {
  const fs = new SimulatedFileSystem()
  const reserved = async () => (await fs.list('/log')).filter(name => name.startsWith('reserve')).length
  for (const [reserveBytes, files] of [
    [4096, 4],
    [0, 0],
  ] as const) {
    const wal = await openLog(fs, { reserveBytes })
    await wal.close()
    expect(await reserved()).toBe(files)
  }
})

describe('a process that exits at its pause leaves nothing for recovery to copy', () => {
  const large = 'x'.repeat(300_000)
  const noSpace = { error: 'ENOSPC', sticky: true } as const
  const writeTo = (name: string) => (call: SimulatedOperation) => call.kind === 'write' && call.path.endsWith(name)

  it.each<[string, (fs: SimulatedFileSystem) => unknown]>([
    [
      'the failed write has left an intact commit',
      fs => fs.failNth(2, { ...noSpace, applied: true, filter: writeTo('.wal') }),
    ],
    [
      'the watermark needs the reserve',
      fs => {
        const isReserveWhole = () => fs.contents('/log/reserve-1').length === 65_536
        fs.failNth(1, { ...noSpace, filter: call => writeTo('watermark')(call) && isReserveWhole() })
        fs.failNth(2, { ...noSpace, filter: writeTo('.wal') })
      },
    ],
  ])('if %s', async (_, prepare) => {
    const { fs, wal } = await setUp({ reserveBytes: 256 << 10 })
    prepare(fs)
    await wal.append(large)
    wal.submit(large)
    const left = await new Promise<SimulatedFileSystem>(resolve => wal.once('pause', () => resolve(fs.kill())))
    left.capacityBytes = left.usedBytes
    await using again = await openLog(left)
    expect([again.lastIndex, again.recoveryReport.copiedEntries]).toEqual([2, 0])
  })
})

describe('close() on a full disk', () => {
  it('rejects pending appends, releases the lock and preserves acknowledged entries', async () => {
    const { disk, wal, open } = await setUp()
    disk.set('full')
    const pending = [walError(wal.append('a'), 'WAL_NO_SPACE'), walError(wal.append('b'), 'WAL_NO_SPACE')]
    await walError(wal.close(), 'WAL_NO_SPACE')
    await Promise.all(pending)
    expect([wal.status, wal.lastIndex, wal.committedIndex, wal.durableIndex]).toEqual(['closed', 1, 1, 1])
    disk.set('ok')
    const again = await open()
    expect([again.lastIndex, again.recoveryReport.clean]).toEqual([1, true])
    await again.close()
  })

  it('removes a failed write before its last fsync, which would make the rejected entry durable', async () => {
    const { fs, wal } = await setUp({ sync: 'never' })
    fs.failNth(1, {
      error: 'ENOSPC',
      applied: true,
      sticky: true,
      filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal'),
    })
    const rejected = walError(wal.append('rejected'), 'WAL_NO_SPACE')
    await until(() => wal.status === 'paused')
    // The first attempt to remove the write of the last try fails.
    fs.failNth(1, { error: 'EIO', filter: ({ kind, path }) => kind === 'truncate' && path.endsWith('.wal') })
    // close() later truncates and syncs again, but the power can fail before that.
    const syncsRejected: boolean[] = []
    fs.slow = ({ kind, path }) => {
      if (kind === 'sync' && path.endsWith('.wal')) syncsRejected.push(fs.contents(path).includes('rejected'))
      return undefined
    }
    await Promise.all([wal.close(), rejected])
    expect(new Set(syncsRejected)).toEqual(new Set([false]))
    for (const seed of range(1, 10)) {
      await using again = await openLog(fs.crashImage({ seed }))
      expect(again.lastIndex).toBe(1)
    }
  })

  it('rejects if entries from submit() could not be written', async () => {
    const { disk, wal } = await setUp()
    disk.set('full')
    wal.submit('submitted')
    await walError(wal[Symbol.asyncDispose]() as Promise<void>, 'WAL_NO_SPACE')
  })

  it('waits for a retry in flight but not for free space', async () => {
    const { wal, pending } = await paused()
    const resuming = walError(wal.resume(), 'WAL_NO_SPACE')
    await wal.close()
    await Promise.all([resuming, walError(pending, 'WAL_NO_SPACE')])
    expect(wal.status).toBe('closed')
  })

  it('commits pending entries if the retry in flight succeeds', async () => {
    const { disk, wal, pending, open } = await paused()
    disk.set('ok')
    const resuming = wal.resume()
    await Promise.all([wal.close(), resuming])
    expect(await pending).toBe(2)
    const again = await open()
    expect(again.lastIndex).toBe(2)
    await again.close()
  })

  it('tries again if a retry that began before the call fails', async () => {
    const { disk, wal, pending } = await paused()
    disk.set('ok')
    // A write that lacks space is repeated without preallocation, so one fault of the disk is not enough.
    const { store } = (internalsOf(wal)!.log as FileLog<string, string>).writer
    vi.spyOn(store, 'write').mockRejectedValueOnce(Object.assign(new Error('full'), { code: 'ENOSPC', errno: -28 }))
    const resuming = wal.resume()
    await Promise.all([wal.close(), resuming, pending])
    expect(wal.durableIndex).toBe(2)
  })

  it('runs the waiting rotations and truncations if space is back', async () => {
    const { disk, wal, open } = await setUp()
    disk.set('full')
    const calls = [wal.append('a'), wal.rotate(), wal.append('b'), wal.truncateBefore(3)]
    await until(() => wal.status === 'paused')
    await turns()
    disk.set('ok')
    await Promise.all([wal.close(), ...calls])
    await using again = await open()
    expect([again.firstIndex, again.lastIndex]).toEqual([3, 3])
  })

  it('rejects if its last try fails the log', async () => {
    const { disk, wal, pending } = await paused()
    disk.set('broken')
    await Promise.all([walError(wal.close(), 'WAL_FAILED'), walError(pending, 'WAL_FAILED')])
  })

  it('completes a truncateBefore() in flight', async () => {
    const { fs, wal, pending } = await paused()
    fs.slow = ({ path }) => (path.endsWith('manifest') ? turns(5) : undefined)
    const truncation = wal.truncateBefore(2)
    await turns(2)
    await wal.close()
    await truncation
    await walError(pending, 'WAL_NO_SPACE')
    expect([wal.status, wal.firstIndex, wal.lastIndex]).toEqual(['closed', 2, 1])
  })

  it('rejects a truncateBefore() that includes unwritten entries, and skips no index', async () => {
    const { disk, wal, pending, open } = await paused()
    expect(wal.lastIndex).toBe(2)
    const truncation = walError(wal.truncateBefore(3), 'WAL_NO_SPACE')
    await wal.close()
    await Promise.all([truncation, walError(pending, 'WAL_NO_SPACE')])
    expect([wal.firstIndex, wal.lastIndex]).toEqual([2, 1])
    disk.set('ok')
    const again = await open()
    expect([again.firstIndex, again.lastIndex]).toEqual([2, 1])
    expect(await again.append('next')).toBe(2)
    expect((await again.get(2)).data).toBe('next')
    await again.close()
  })
})

describe('resume()', () => {
  it('applies a queued truncateBefore() before validating later truncations', async () => {
    const { disk, wal, pending } = await paused()
    disk.set('ok')
    const truncation = wal.truncateBefore(3)
    await pending
    const after = wal.truncateAfter(1).catch(error => error.code)
    await truncation
    expect(await after).toBe('WAL_INDEX_OUT_OF_RANGE')
    expect([wal.firstIndex, wal.lastIndex]).toEqual([3, 2])
    expect((await wal.get(await wal.append('next'))).data).toBe('next')
    await wal.close()
  })

  it('resolves after the first pending commit, even under load', async () => {
    const { disk, wal, pending } = await paused({ highWaterMark: 1 << 30 })
    disk.set('ok')
    let resumed = false
    const resuming = wal.resume().then(() => (resumed = true))
    await pending
    let running = true
    const load = (async () => {
      while (running) await wal.append('load')
    })()
    await turns(3)
    expect(resumed).toBe(true)
    running = false
    await Promise.all([resuming, load])
    await wal.close()
  })

  it('resolves even if the log pauses again', async () => {
    const { fs, disk, wal, pending } = await paused()
    disk.set('ok')
    const later: Promise<unknown>[] = []
    wal.once('resume', () => {
      fs.failNth(1, {
        error: 'ENOSPC',
        sticky: true,
        filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal'),
      })
      later.push(wal.append('later').catch(error => error.code))
    })
    await wal.resume()
    await pending
    await until(() => wal.status === 'paused')
    await wal.close()
    expect(await later[0]).toBe('WAL_NO_SPACE')
  })

  it('shares one attempt between concurrent calls and emits pause for each failure', async () => {
    const { wal, pending, disk } = await paused()
    const attempts: number[] = []
    wal.on('pause', ({ attempt }) => attempts.push(attempt))
    await Promise.all([walError(wal.resume(), 'WAL_NO_SPACE'), walError(wal.resume(), 'WAL_NO_SPACE')])
    await walError(wal.resume(), 'WAL_NO_SPACE')
    await turns()
    expect(attempts).toEqual([1, 2])
    disk.set('ok')
    await wal.resume()
    expect(await pending).toBe(2)
    await wal.close()
  })
})

describe('a paused log', () => {
  it('retries at least every 5 s, and logs an error after 30 s and then every five minutes', async () => {
    const logged: string[] = []
    const quiet = () => undefined
    const record = (level: string) => (about: object) => 'attempt' in about && logged.push(`${level} ${about.attempt}`)
    const logger = { debug: quiet, info: quiet, warn: record('warn'), error: record('error') }
    const { clock, disk, wal, pending } = await paused({ logger })
    const waits: number[] = []
    for (let attempt = 1; attempt <= 70; attempt++) {
      const wait = Math.max(...clock.delays())
      waits.push(wait)
      const rejected = new Promise<number>(resolve => wal.once('pause', event => resolve(event.attempt)))
      clock.advance(wait)
      expect(await rejected).toBe(attempt)
    }
    expect(waits.slice(0, 5)).toEqual([1000, 2000, 4000, 5000, 5000])
    expect(logged).toEqual(['warn 0', 'error 8', 'error 68'])
    disk.set('ok')
    clock.advance(5000)
    expect(await pending).toBe(2)
    expect(wal.status).toBe('open')
    await wal.close()
  })

  it('resets the backoff after resuming', async () => {
    const { clock, disk, wal, pending } = await paused()
    for (let tries = 0; tries < 3; tries++) {
      clock.advance(Math.max(...clock.delays()))
      await turns()
    }
    disk.set('ok')
    await wal.resume()
    await pending
    disk.set('full')
    const again = wal.append('again')
    await until(() => wal.status === 'paused')
    expect(Math.max(...clock.delays())).toBe(1000)
    disk.set('ok')
    clock.advance(1000)
    expect(await again).toBe(3)
    await wal.close()
  })

  it('runs retention and truncateBefore() ahead of unwritten entries', async () => {
    const { disk, wal } = await setUp({ rotation: { maxEntries: 2 }, retention: { maxSegments: 2 } })
    for (let i = 2; i <= 5; i++) await wal.append(`${i}`)
    disk.set('full')
    const pending = wal.append('pending')
    const truncation = wal.truncateBefore(5)
    await truncation
    expect([wal.committedIndex, wal.firstIndex]).toEqual([5, 5])
    // With retention, the log pauses only after it has tried to free space.
    await until(() => wal.status === 'paused')
    disk.set('ok')
    await wal.resume()
    expect(await pending).toBe(6)
    await wal.close()
  })

  it('truncates committed entries immediately and pending entries after resuming', async () => {
    const { disk, wal, pending } = await paused()
    const truncation = wal.truncateBefore(3)
    await until(() => wal.firstIndex === 2)
    disk.set('ok')
    await wal.resume()
    await Promise.all([truncation, pending])
    expect([wal.firstIndex, wal.lastIndex]).toEqual([3, 2])
    expect(await wal.append('on')).toBe(3)
    await wal.close()
  })
})

describe('close() on a failed log', () => {
  it('resolves and releases the lock even if every file operation fails', async () => {
    const { fs, disk, wal } = await setUp()
    disk.set('broken')
    await walError(wal.append('lost'), 'WAL_FAILED')
    const lock = fs.lock.bind(fs)
    fs.failNth(1, { error: 'EROFS', sticky: true, filter: () => true })
    await wal.close()
    expect(wal.status).toBe('closed')
    fs.clearFaults()
    expect(await lock('/log/lock', 'the next one')).toBeDefined()
  })

  it('resolves if a custom lock cannot be released', async () => {
    const reject = () =>
      Promise.reject(Object.assign(new Error('ENOTCONN: not connected'), { code: 'ENOTCONN', errno: -107 }))
    const { disk, wal } = await setUp({ lock: { acquire: () => Promise.resolve({ release: reject }) } })
    disk.set('broken')
    await walError(wal.append('lost'), 'WAL_FAILED')
    await wal.close()
    expect(wal.status).toBe('closed')
  })
})

describe('ENOSPC partway through a write', () => {
  it('of several commits does not corrupt earlier entries on retry', async () => {
    // The default reserve would give up its growth for this write, and the log would retry without a pause.
    const { fs, wal, open } = await setUp({ reserveBytes: 256 << 10 })
    const isSegmentWrite = ({ kind, path }: { kind: string; path: string }) => kind === 'write' && path.endsWith('.wal')
    // The first write group has two entries, and stops inside the second.
    const large = range(2, 5).map(index => `${index}`.repeat(1_500_001))
    fs.failNth(1, { shortWrite: 2_000_000, filter: isSegmentWrite })
    fs.failNth(2, { error: 'ENOSPC', filter: isSegmentWrite })
    const pending = Promise.all(large.map(data => wal.append(data)))
    await until(() => wal.status === 'paused')
    await wal.resume()
    expect(await pending).toEqual([2, 3, 4, 5])
    await wal.close()
    const again = await open()
    expect((await again.getRange(1, 5)).map(({ data }) => data)).toEqual(['acknowledged', ...large])
    await again.close()
  })
})
