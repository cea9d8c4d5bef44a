import { describe, expect, it } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { follow } from '../../../src/file-backend/follow.js'
import { ChangeWatcher } from '../../../src/file-backend/following/change-watcher.js'
import { InlineIo } from '../../../src/file-system/inline-io.js'
import { text, type Wal } from '../../../src/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const track = closeAfterEach()

async function addSegments(wal: Wal<string>, count: number): Promise<void> {
  for (let i = 0; i < count; i++) {
    await wal.append('entry')
    await wal.rotate()
  }
}

async function followWith(fileSystem: FileSystem) {
  const clock = new ManualClock()
  const { wal, log } = await follow(directory, { fileSystem, encoding: text() }, clock)
  return { follower: track(wal), log, clock }
}

it('a follower reads only the headers of the segments that changed', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await addSegments(wal, 40)
  const counting = new CountingFileSystem(fs)
  const { follower, log } = await followWith(counting.fileSystem)
  const costOf = async (change: Promise<unknown>) => {
    await change
    counting.clear()
    await log.refresh()
    expect([follower.firstIndex, follower.lastIndex]).toEqual([wal.firstIndex, wal.lastIndex])
    return { headers: counting.calls(/^openSync segment/), listings: counting.calls(/^list/) }
  }
  expect(await costOf(addSegments(wal, 1))).toEqual({ headers: 2, listings: 0 })
  expect(await costOf(wal.truncateBefore(5))).toEqual({ headers: 1, listings: 0 })
  expect(await costOf(addSegments(wal, 3))).toEqual({ headers: 4, listings: 1 })
  expect(await costOf(wal.truncateAfter(30))).toEqual({ headers: 2, listings: 1 })
})

it.each([
  { isLocal: true, inlineIo: true, isInline: true },
  { isLocal: true, inlineIo: false, isInline: false },
  { isLocal: false, inlineIo: true, isInline: false },
])('a tail reads a new commit on the main thread only on a local file system: %o', async expected => {
  const { isLocal, inlineIo, isInline } = expected
  const fs = Object.assign(new SimulatedFileSystem(), { isLocal: async () => isLocal })
  const wal = track(await openLog(fs))
  const writer = internalsOf(wal)!.log as FileLog<string, string>
  const counting = new CountingFileSystem(fs)
  const options = { fileSystem: counting.fileSystem, encoding: text(), inlineIo }
  const { wal: follower, log } = await follow(directory, options, new ManualClock())
  const tail = track(follower).tail()
  for (const data of ['opens the segment', 'is counted']) {
    await wal.append(data)
    await writer.flushWatermark()
    counting.clear()
    await log.refresh()
    expect((await tail.next()).value).toMatchObject({ data })
  }
  const blocking = ['watermark', 'manifest', 'segment'].map(file => counting.calls(RegExp(`^readSync ${file}`)) > 0)
  expect(blocking, counting.toString()).toEqual([isInline, isInline, isInline])
})

it('the follower of a shared log gets no events for commits until a reader waits', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  const writer = internalsOf(wal)!.log as FileLog<string, string>
  const listeners = new Map<string, (replaced: boolean) => void>()
  const watch: FileSystem['watch'] = (path, onChange) => {
    listeners.set(path, onChange)
    return () => listeners.delete(path)
  }
  const { log } = await followWith(Object.assign(fs, { watch }))
  log.isOnDemand = true
  async function commit(): Promise<boolean> {
    await wal.append('entry')
    await writer.flushWatermark()
    const onChange = listeners.get(`${directory}/watermark`)
    onChange?.(false)
    return onChange !== undefined
  }
  expect([await commit(), await commit()]).toEqual([true, false])

  // The follower's clock stands still, so polling cannot end these waits.
  await log.committed(2)
  const waiting = log.committed(3)
  expect(await commit()).toBe(true)
  await waiting
})

describe('the polls of a quiet follower', () => {
  async function followQuietLog({ isLocal = true, isOnDemand = false } = {}) {
    const fs = Object.assign(new SimulatedFileSystem(), { isLocal: async () => isLocal })
    const wal = track(await openLog(fs))
    const listeners = new Map<string, (replaced: boolean) => void>()
    const watch: FileSystem['watch'] = (path, onChange) => {
      listeners.set(path, onChange)
      return () => listeners.delete(path)
    }
    const counting = new CountingFileSystem(Object.assign(fs, { watch }))
    const { follower, log, clock } = await followWith(counting.fileSystem)
    log.isOnDemand = isOnDemand

    async function countPolls(durationMs: number): Promise<number> {
      counting.clear()
      for (let ms = 0; ms < durationMs; ms += 25) {
        clock.advance(25)
        await turns(10)
      }
      return counting.calls(/^open(Sync)? watermark/)
    }

    async function commit({ hasEvent }: { hasEvent: boolean }): Promise<void> {
      await wal.append('entry')
      await (internalsOf(wal)!.log as FileLog<string, string>).flushWatermark()
      if (hasEvent) listeners.get(`${directory}/watermark`)?.(false)
      await turns(20)
    }

    await countPolls(2100)
    return { wal, follower, countPolls, commit }
  }

  it('slow down only on a local file system', async () => {
    expect(await (await followQuietLog()).countPolls(3000)).toBe(3)
    expect(await (await followQuietLog({ isLocal: false })).countPolls(3000)).toBe(120)
  })

  it('stay fast after a change without an event, until the next event', async () => {
    const { follower, countPolls, commit } = await followQuietLog()
    await commit({ hasEvent: false })
    await countPolls(4000)
    expect([follower.lastIndex, await countPolls(1000)]).toEqual([1, 40])

    await commit({ hasEvent: true })
    await countPolls(2100)
    expect(await countPolls(3000)).toBe(3)
  })

  it('each find a head truncation that came without an event', async () => {
    const { wal, follower, countPolls, commit } = await followQuietLog()
    for (const index of [2, 3, 4, 5]) {
      await commit({ hasEvent: true })
      await countPolls(2200)
      await wal.truncateBefore(index)
      await countPolls(1000)
      expect(follower.firstIndex).toBe(index)
    }
  })

  it('do not delay a change of a shared log for which no reader waits', async () => {
    const { follower, countPolls, commit } = await followQuietLog({ isOnDemand: true })
    for (const index of [1, 2]) {
      await commit({ hasEvent: true })
      expect(follower.lastIndex).toBe(index)
      await countPolls(2200)
      expect(await countPolls(3000)).toBe(3)
    }
  })
})

describe('a follower whose writer changes the files between any two of its reads', () => {
  /** Runs `change` before each asynchronous call of the follower, which takes a second on its clock. */
  async function followSlowly(change: (wal: Wal<string>) => Promise<void>) {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await addSegments(wal, 20)
    let interfere = async () => {}
    const slow = new Proxy(fs, {
      get(_, name: keyof SimulatedFileSystem) {
        const member = fs[name]
        if (typeof member !== 'function') return member
        if (name !== 'open' && name !== 'list' && name !== 'stat') return member.bind(fs)
        return async (...args: unknown[]) => {
          await interfere()
          const result = await Reflect.apply(member, fs, args)
          await interfere()
          return result
        }
      },
    })
    const { follower, log, clock } = await followWith(slow)
    let changing = Promise.resolve()
    interfere = () => (changing = changing.then(() => change(wal)))
    for (let i = 0; i < 3; i++) {
      await log.refresh()
      const stop = interfere
      clock.advance(3000)
      await stop()
    }
    const { status, lastIndex } = follower
    interfere = async () => {}
    await log.refresh()
    return { status, lastIndex, follower, wal }
  }

  it.each([
    ['rotation', (wal: Wal<string>) => addSegments(wal, 1)],
    ['retention', (wal: Wal<string>) => addSegments(wal, 1).then(() => wal.truncateBefore(wal.lastIndex - 15))],
  ])('keeps advancing beside %s', async (_name, change) => {
    const { status, lastIndex } = await followSlowly(change)
    expect(status).toBe('open')
    expect(lastIndex).toBeGreaterThan(20)
  })

  it('does not report corruption if every segment is gone before it is read', async () => {
    const { status, follower, wal } = await followSlowly(wal => wal.reset(wal.lastIndex + 2))
    expect([status, follower.lastIndex]).toEqual(['open', wal.lastIndex])
  })
})

it('a trickle of inline calls never uses up the budget, but a burst does', async () => {
  const io = new InlineIo(new ManualClock())
  const call = () => {
    io.renewEarly()
    io.spend(0.25)
    return io.allows(1)
  }
  for (let i = 0; i < 20; i++) expect(await turns(1).then(call)).toBe(true)
  expect(Array.from({ length: 8 }).every(call)).toBe(false)
})

it('a check resolves although change events never stop', async () => {
  let checks = 0
  const watcher: ChangeWatcher = new ChangeWatcher({
    clock: new ManualClock(),
    pollIntervalMs: 25,
    async check() {
      await turns(1)
      if (++checks < 100) watcher.notify()
      return true
    },
  })
  watcher.notify()
  await watcher.check()
  expect(checks).toBe(2)
  await watcher.stop()
})
