import { describe, expect, it } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem, type SimulatedOperation } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text, type WalFollower } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const track = closeAfterEach(() => undefined) // One test kills its writer.

/** A key with entries 1 and 2, and a follower that has seen them. `disk` lets a test intercept the follower's calls. */
async function followKey() {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, { clock: new ManualClock() }))
  const writer = internalsOf(wal)!.log as FileLog<string, string>
  for (const data of ['first', 'second']) await wal.append(data, { key: 'k' })
  await wal.append('without a key')
  await writer.flushWatermark()

  const disk = { fs, before: async (_call: string) => {} }
  const open: FileSystem['open'] = async (...args) => {
    await disk.before('open')
    const file = await disk.fs.open(...args)
    const read = file.read.bind(file)
    file.read = (...range) => read(...range).finally(() => disk.before('the result of read'))
    return file
  }
  const fileSystem = new Proxy({} as FileSystem, {
    get(_, name) {
      if (name === 'open') return open
      if (name !== 'isLocked' && name !== 'list') return Reflect.get(disk.fs, name)?.bind?.(disk.fs)
      return (...args: unknown[]) => disk.before(name).then(() => Reflect.apply(disk.fs[name], disk.fs, args))
    },
  })
  const { wal: follower, log } = await follow(directory, { fileSystem, encoding: text() }, new ManualClock())

  async function restartKey(): Promise<void> {
    await wal.truncateBefore(3)
    await wal.append('version 1 again', { key: 'k' })
    await writer.flushWatermark()
  }
  return { wal, follower: track(follower), log, disk, restartKey }
}

async function expectNoSkip(follower: WalFollower<unknown>): Promise<void> {
  const { firstIndex: from, lastIndex } = follower
  const expected = [1, 2, 4].filter(index => index >= from && index <= lastIndex)
  for (const reverse of [false, true]) {
    const entries = await follower.replay({ key: 'k', from, reverse }).toArray()
    expect(entries.map(({ index }) => index)).toEqual(reverse ? expected.toReversed() : expected)
  }
}

describe('a follower skips no entry of a key that restarts at version 1', () => {
  it.each([
    { during: 'a poll', step: 1 },
    { during: 'a poll', step: 2 },
    { during: 'a poll', step: 3 },
    { during: 'a reload', step: 5 },
    { during: 'a reload', step: 6 },
  ])('during $during, at I/O step $step', async ({ during, step }) => {
    const { wal, follower, log, disk, restartKey } = await followKey()
    if (during === 'a reload') await wal.rotate()
    let steps = 0
    disk.before = async () => {
      if (++steps === step) await turns().then(restartKey)
    }

    await log.refresh()
    expect(wal.lastIndex).toBe(4)
    await expectNoSkip(follower)
    await log.refresh()
    expect([follower.firstIndex, follower.lastIndex]).toEqual([3, 4])
  })

  it('in a segment that is sealed before the directory is listed', async () => {
    const { wal, follower, log, disk, restartKey } = await followKey()
    // The follower predicts the files after a single rotation.
    for (let i = 0; i < 2; i++) await wal.append('without a key').then(() => wal.rotate())
    disk.before = async call => {
      if (call !== 'list') return
      disk.before = async () => {}
      await restartKey()
      await wal.rotate()
    }

    await log.refresh()
    expect([follower.firstIndex, follower.lastIndex]).toEqual([3, 6])
  })

  it('just before the writer is killed', async () => {
    const { follower, log, disk, restartKey } = await followKey()
    disk.before = async call => {
      if (call !== 'isLocked') return
      disk.before = async () => {}
      const watermark = disk.fs.contents(`${directory}/watermark`)
      await restartKey()
      disk.fs = disk.fs.kill({ seed: 1 })
      disk.fs.place(`${directory}/watermark`, watermark)
    }

    await log.settle()
    await expectNoSkip(follower)
    await log.settle()
    expect([follower.firstIndex, follower.lastIndex]).toEqual([3, 4])
  })
})

describe('a follower sees a snapshot no later than the deletion of what it replaces', () => {
  it.each([false, true])('if the writer does that during each of its reads (rotates: %s)', async rotates => {
    const { wal, follower, log, disk } = await followKey()
    disk.before = async () => {
      if (rotates) await wal.rotate()
      await wal.truncateBefore(await wal.append('snapshot', { key: 'k' }))
    }
    await log.refresh()
    disk.before = async () => {}
    expect(follower.lastIndex).toBe(follower.firstIndex)

    await log.refresh()
    expect(await follower.replay().toArray()).toMatchObject([{ data: 'snapshot' }])
    expect(await follower.version('k')).toBeGreaterThan(2)
  })

  it('if the next write of the watermark is not due yet', async () => {
    const { wal, follower, log } = await followKey()
    await wal.truncateBefore(await wal.append('snapshot', { key: 'k' }))
    await log.refresh()
    expect(await follower.replay().toArray()).toMatchObject([{ data: 'snapshot' }])
  })

  const writesWatermark = ({ kind, path }: SimulatedOperation) => kind === 'write' && path.endsWith('/watermark')

  it.each(['EIO', 'ENOSPC'] as const)('if a write of the watermark fails with %s', async error => {
    const { wal, follower, log, disk } = await followKey()
    disk.fs.failNth(1, { error, filter: writesWatermark })
    await wal.truncateBefore(await wal.append('snapshot', { key: 'k' }))
    await log.refresh()
    expect(await follower.replay().toArray()).toMatchObject([{ data: 'snapshot' }])
  })

  it('if the watermark needs the reserve, as on a full copy-on-write file system', async () => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs, { clock: new ManualClock(), reserveBytes: 65_536 }))
    const { wal: follower, log } = await follow(directory, { fileSystem: fs, encoding: text() }, new ManualClock())
    track(follower)
    await wal.append('first')

    let isFull = true
    const filter = (operation: SimulatedOperation) => {
      if (operation.kind === 'unlink') isFull = false
      return isFull && writesWatermark(operation)
    }
    fs.failNth(1, { error: 'ENOSPC', filter, sticky: true })
    await wal.truncateBefore(await wal.append('snapshot'))
    await log.refresh()
    expect(await follower.replay().toArray()).toMatchObject([{ data: 'snapshot' }])
  })

  it.each([
    { error: 'ENOSPC', code: 'WAL_NO_SPACE', status: 'open' },
    { error: 'EIO', code: 'WAL_FAILED', status: 'failed' },
  ] as const)('because nothing is deleted while $error persists', async ({ error, code, status }) => {
    const { wal, follower, log, disk } = await followKey()
    disk.fs.failNth(1, { error, filter: writesWatermark, sticky: true })
    await expect(wal.truncateBefore(await wal.append('snapshot'))).rejects.toMatchObject({ code })
    await log.refresh()
    expect([follower.firstIndex, wal.status]).toEqual([1, status])
  })
})
