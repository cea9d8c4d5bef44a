import { describe, expect, it } from 'vitest'
import type { WalOptions } from '../../src/core/types.js'
import { DiskSwitch } from '../../src/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { range } from '../contract/fixture.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

async function scene(options: WalOptions = {}) {
  const fs = new SimulatedFileSystem()
  const disk = new DiskSwitch(fs)
  const clock = new ManualClock()
  const open = () => openLog(fs, { clock, resumeRetryMs: 0, ...options })
  const wal = await open()
  await wal.append('acknowledged')
  return { fs, disk, clock, wal, open }
}

async function paused(options?: WalOptions) {
  const made = await scene(options)
  made.disk.set('full')
  const held = made.wal.append('held')
  held.catch(() => undefined)
  await until(() => made.wal.status === 'paused')
  return { ...made, held }
}

describe('a log that waits for space', () => {
  it.each([['never'], [{ intervalMs: 50 }]] as const)(
    'makes durable what it has written, and lets go of a consumer: sync %j',
    async sync => {
      const { clock, disk, wal } = await scene({ sync })
      const consumer = wal.consumer('view')
      const chunks = consumer.chunks()
      await chunks.next()
      const first = consumer.checkpoint()
      clock.advance(1000)
      await first
      await wal.append('written')
      await chunks.next()
      disk.set('full')
      const held = walError(wal.append('held'), 'WAL_NO_SPACE')
      const noted = consumer.checkpoint()
      await until(() => wal.status === 'paused')
      await consumer.close()
      await noted
      expect(wal.durableIndex).toBe(2)
      await wal.append('more').catch(() => undefined)
      await wal.waitForDurable(2)
      await wal.close()
      await held
    },
  )
})

it('segments that were cut off stay until the manifest has found space to say so', async () => {
  const { fs, wal } = await scene()
  await wal.rotate()
  await wal.append('cut off')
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

it('what is reserved is given up for want of space only', async () => {
  const { fs, wal } = await scene()
  const reserved = async () => (await fs.list('/log')).filter(name => name.startsWith('reserve'))
  expect(await reserved()).toHaveLength(4)
  fs.failNth(1, { error: 'EIO', filter: ({ kind, path }) => kind === 'write' && path.includes('manifest') })
  await walError(wal.truncateBefore(2), 'WAL_FAILED')
  expect(await reserved()).toHaveLength(4)
  await wal.close().catch(() => undefined)
})

it('what is reserved is given back once nothing is to be', async () => {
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

describe('closing a log whose disk fills under it', () => {
  it('rejects what finds no space, settles, frees the lock; what was acknowledged is there', async () => {
    const { disk, wal, open } = await scene()
    disk.set('full')
    const held = [walError(wal.append('a'), 'WAL_NO_SPACE'), walError(wal.append('b'), 'WAL_NO_SPACE')]
    await walError(wal.close(), 'WAL_NO_SPACE')
    await Promise.all(held)
    expect([wal.status, wal.lastIndex, wal.committedIndex, wal.durableIndex]).toEqual(['closed', 1, 1, 1])
    disk.set('ok')
    const again = await open()
    expect([again.lastIndex, again.recoveryReport.clean]).toEqual([1, true])
    await again.close()
  })

  it('says so by rejecting also where nobody waits for an entry', async () => {
    const { disk, wal } = await scene()
    disk.set('full')
    wal.submit('submitted')
    await walError(wal[Symbol.asyncDispose]() as Promise<void>, 'WAL_NO_SPACE')
  })

  it('waits for a try that is under way, and for nothing else', async () => {
    const { wal, held } = await paused()
    const resuming = walError(wal.resume(), 'WAL_NO_SPACE')
    await wal.close()
    await Promise.all([resuming, walError(held, 'WAL_NO_SPACE')])
    expect(wal.status).toBe('closed')
  })

  it('stores what is held when that try finds space', async () => {
    const { disk, wal, held, open } = await paused()
    disk.set('ok')
    const resuming = wal.resume()
    await Promise.all([wal.close(), resuming])
    expect(await held).toBe(2)
    const again = await open()
    expect(again.lastIndex).toBe(2)
    await again.close()
  })

  it('lets a truncateBefore that is under way come to its end', async () => {
    const { fs, wal, held } = await paused()
    fs.slow = ({ path }) => (path.endsWith('manifest') ? turns(5) : undefined)
    const cut = wal.truncateBefore(2)
    await turns(2)
    await wal.close()
    await cut
    await walError(held, 'WAL_NO_SPACE')
    expect([wal.status, wal.firstIndex, wal.lastIndex]).toEqual(['closed', 2, 1])
  })

  it('gives up a truncateBefore that reaches into what is held: no index is skipped', async () => {
    const { disk, wal, held, open } = await paused()
    // What was accepted when the disk was full already is held too.
    expect(wal.lastIndex).toBe(2)
    const cut = walError(wal.truncateBefore(3), 'WAL_NO_SPACE')
    await wal.close()
    await Promise.all([cut, walError(held, 'WAL_NO_SPACE')])
    expect([wal.firstIndex, wal.lastIndex]).toEqual([2, 1])
    disk.set('ok')
    const again = await open()
    expect([again.firstIndex, again.lastIndex]).toEqual([2, 1])
    expect(await again.append('next')).toBe(2)
    expect((await again.get(2)).data).toBe('next')
    await again.close()
  })

  it.each(['truncateAfter', 'rotate', 'sync'] as const)('settles %s, which waits behind what is held', async call => {
    const { disk, wal } = await scene()
    disk.set('full')
    const held = wal.append('held').catch(error => error.code)
    const calls = { truncateAfter: () => wal.truncateAfter(1), rotate: () => wal.rotate(), sync: () => wal.sync() }
    const waiting = calls[call]().then(
      () => 'done',
      error => error.code,
    )
    await wal.close().catch(() => undefined)
    expect(['WAL_NO_SPACE', 'done']).toContain(await waiting)
    expect(['WAL_NO_SPACE', 'WAL_TRUNCATED']).toContain(await held)
    expect([wal.status, wal.lastIndex, wal.committedIndex]).toEqual(['closed', 1, 1])
  })
})

describe('resume()', () => {
  it('lets a truncateBefore that was asked for meanwhile count for every cut behind it', async () => {
    const { disk, wal, held } = await paused()
    disk.set('ok')
    const cut = wal.truncateBefore(3)
    await held
    const after = wal.truncateAfter(1).catch(error => error.code)
    await cut
    expect(await after).toBe('WAL_INDEX_OUT_OF_RANGE')
    expect([wal.firstIndex, wal.lastIndex]).toEqual([3, 2])
    expect((await wal.get(await wal.append('next'))).data).toBe('next')
    await wal.close()
  })

  it('settles when the head that was held is written, however busy the log is behind it', async () => {
    const { fs, disk, wal, held } = await paused({ highWaterMark: 1 << 30 })
    disk.set('ok')
    let resumed = false
    const resuming = wal.resume().then(() => (resumed = true))
    await held
    let running = true
    const load = (async () => {
      while (running) await wal.append('load')
    })()
    await turns(3)
    expect(resumed).toBe(true)
    running = false
    await Promise.all([resuming, load])
    expect(fs).toBeDefined()
    await wal.close()
  })

  it('says nothing of a later pause', async () => {
    const { fs, disk, wal, held } = await paused()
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
    await held
    await until(() => wal.status === 'paused')
    await wal.close()
    expect(await later[0]).toBe('WAL_NO_SPACE')
  })

  it('is one try, shared by those who ask meanwhile; each that fails is an event that counts', async () => {
    const { wal, held, disk } = await paused()
    const attempts: number[] = []
    wal.on('pause', ({ attempt }) => attempts.push(attempt))
    await Promise.all([walError(wal.resume(), 'WAL_NO_SPACE'), walError(wal.resume(), 'WAL_NO_SPACE')])
    await walError(wal.resume(), 'WAL_NO_SPACE')
    await turns()
    expect(attempts).toEqual([1, 2])
    disk.set('ok')
    await wal.resume()
    expect(await held).toBe(2)
    await wal.close()
  })
})

describe('a paused log', () => {
  it('tries again by itself, less and less often, and tells the logger of the first and every tenth', async () => {
    const logged: number[] = []
    const quiet = () => undefined
    const warn = (about: object) => 'attempt' in about && logged.push(Number(about.attempt))
    const logger = { debug: quiet, info: quiet, error: quiet, warn }
    const { clock, disk, wal, held } = await paused({ resumeRetryMs: 1000, logger })
    const waits: number[] = []
    for (let attempt = 1; attempt <= 20; attempt++) {
      const wait = Math.max(...clock.delays())
      waits.push(wait)
      const refused = new Promise<number>(resolve => wal.once('pause', event => resolve(event.attempt)))
      clock.advance(wait)
      expect(await refused).toBe(attempt)
    }
    expect(waits.slice(0, 8)).toEqual([1000, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000])
    expect(logged).toEqual([0, 10, 20])
    disk.set('ok')
    clock.advance(60_000)
    expect(await held).toBe(2)
    expect(wal.status).toBe('open')
    await wal.close()
  })

  it('begins with short waits again after it went on', async () => {
    const { clock, disk, wal, held } = await paused({ resumeRetryMs: 1000 })
    for (let tries = 0; tries < 3; tries++) {
      clock.advance(Math.max(...clock.delays()))
      await turns()
    }
    disk.set('ok')
    await wal.resume()
    await held
    disk.set('full')
    const again = wal.append('again')
    await until(() => wal.status === 'paused')
    expect(Math.max(...clock.delays())).toBe(1000)
    disk.set('ok')
    clock.advance(1000)
    expect(await again).toBe(3)
    await wal.close()
  })

  it('never tries by itself with resumeRetryMs: 0', async () => {
    const { clock, disk, wal } = await paused({ resumeRetryMs: 0 })
    disk.set('ok')
    clock.advance(1e9)
    await turns()
    expect(wal.status).toBe('paused')
    await wal.close()
  })

  it('lets retention and truncateBefore overtake what is held, also where they were asked for before', async () => {
    const { disk, wal } = await scene({ rotation: { maxEntries: 2 }, retention: { maxSegments: 2 }, resumeRetryMs: 0 })
    for (let i = 2; i <= 5; i++) await wal.append(`${i}`)
    disk.set('full')
    const held = wal.append('held')
    const cut = wal.truncateBefore(5)
    await cut
    expect([wal.status, wal.firstIndex]).toEqual(['paused', 5])
    disk.set('ok')
    await wal.resume()
    expect(await held).toBe(6)
    await wal.close()
  })

  it('truncates what is written at once, and the rest behind what is held', async () => {
    const { disk, wal, held } = await paused()
    const cut = wal.truncateBefore(3)
    await until(() => wal.firstIndex === 2)
    disk.set('ok')
    await wal.resume()
    await Promise.all([cut, held])
    expect([wal.firstIndex, wal.lastIndex]).toEqual([3, 2])
    expect(await wal.append('on')).toBe(3)
    await wal.close()
  })
})

describe('closing a log that has failed', () => {
  it('resolves though the files and the lock refuse to be let go of', async () => {
    const { fs, disk, wal } = await scene()
    disk.set('broken')
    await walError(wal.append('lost'), 'WAL_FAILED')
    const lock = fs.lock.bind(fs)
    fs.failNth(1, { error: 'EROFS', sticky: true, filter: () => true })
    await wal.close()
    expect(wal.status).toBe('closed')
    fs.clearFaults()
    expect(await lock('/log/lock', 'the next one')).toBeDefined()
  })

  it('and whose lock is of a service that is gone', async () => {
    const refuse = () =>
      Promise.reject(Object.assign(new Error('ENOTCONN: not connected'), { code: 'ENOTCONN', errno: -107 }))
    const { disk, wal } = await scene({ lock: { acquire: () => Promise.resolve({ release: refuse }) } })
    disk.set('broken')
    await walError(wal.append('lost'), 'WAL_FAILED')
    await wal.close()
    expect(wal.status).toBe('closed')
  })
})

describe('a write that is refused half way', () => {
  it('and goes by way of aligned memory leaves what stands before it alone when it is tried again', async () => {
    const { fs, wal, open } = await scene()
    const isSegmentWrite = ({ kind, path }: { kind: string; path: string }) => kind === 'write' && path.endsWith('.wal')
    // Each is two writes, and two of them are written together.
    const large = range(2, 5).map(index => `${index}`.repeat(1_500_001))
    fs.failNth(3, { error: 'ENOSPC', filter: isSegmentWrite })
    const held = Promise.all(large.map(data => wal.append(data)))
    await until(() => wal.status === 'paused')
    await wal.resume()
    expect(await held).toEqual([2, 3, 4, 5])
    await wal.close()
    const again = await open()
    expect((await again.getRange(1, 5)).map(({ data }) => data)).toEqual(['acknowledged', ...large])
    await again.close()
  })
})
