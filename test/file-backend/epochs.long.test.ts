import { describe, expect, it } from 'vitest'
import { MAX_EPOCHS } from '../../src/codec/metadata/manifest.js'
import type { Wal } from '../../src/common/types/log.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { follow } from '../../src/file-backend/follow.js'
import { followWal, text } from '../../src/index.js'
import { expectToolsAgreeAfterEach } from '../helpers/agreement.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { directory, openLogWithDefaults } from '../helpers/open-log.js'
import { filesIn, restore } from '../helpers/segments/image.js'
import { turns, until, walError } from '../helpers/waiting.js'

type Log = Wal<string>
const formats = ['binary', 'ndjson'] as const

const verifyAfterTest = expectToolsAgreeAfterEach()
const openWithFsync = openLogWithDefaults({ dsync: false })
const open = (fs: SimulatedFileSystem, options: WalOptions = {}) => openWithFsync(verifyAfterTest(fs), options)

async function write(wal: Log, word: string, count: number): Promise<void> {
  for (let i = 1; i <= count; i++) wal.submit(`${word} ${i}`)
  await wal.sync()
}

/** Repeatedly opens the log, appends one entry and closes it. */
async function openTimes(fs: SimulatedFileSystem, times: number, options: WalOptions = {}): Promise<void> {
  for (let i = 0; i < times; i++) {
    const wal = await open(fs, options)
    await wal.append(`opening ${i}`)
    await wal.close()
  }
}

/** The consumer position at `index`. */
async function positionAt(wal: Log, index: number): Promise<string> {
  const consumer = wal.consumer(`at ${index}`.replace(' ', '-'), { from: index })
  await consumer.chunks({ chunkMaxEntries: 1 }).next()
  const { position } = consumer
  await consumer.close()
  await wal.deleteConsumer(consumer.name)
  return position!
}

/** Resumes a consumer from a position. Returns the next index or the error. */
async function resume(wal: Log, position: string): Promise<unknown> {
  const consumer = wal.consumer('resumed', { from: { position } })
  const outcome = consumer.chunks({ chunkMaxEntries: 1 }).next()
  try {
    return (await outcome).value?.firstIndex
  } catch (error) {
    return error
  } finally {
    await consumer.close()
    await wal.deleteConsumer('resumed')
  }
}

const segments = async (fs: SimulatedFileSystem) => (await fs.list(directory)).filter(name => name.endsWith('.wal'))
const lostAfter = (firstIndex: number, lastIndex: number) =>
  expect.objectContaining({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex, lastIndex })

describe.each(formats)('a file copy of a cleanly closed log, format %s', format => {
  it('invalidates later checkpoints, positions and followers when it replaces the log', async () => {
    const fs = new SimulatedFileSystem()
    let wal = await open(fs, { format })
    await write(wal, 'old', 100)
    await wal.close()
    const copy = await filesIn(fs)
    wal = await open(fs)
    await write(wal, 'old', 100)
    const position = await positionAt(wal, 200)
    const shared = await positionAt(wal, 100)
    const follower = await followWal(directory, { fileSystem: fs, encoding: text() })
    await follower.waitForCommit(200)
    const view = follower.consumer('view', { directory: '/checkpoints' })
    const running = view.run(() => undefined)
    await view.waitForCaughtUp()
    await view.close()
    await running
    const next = follower.tail(201).next()
    next.catch(() => undefined)
    await wal.close()

    for (const name of await segments(fs)) fs.remove(`${directory}/${name}`)
    for (const [path, bytes] of copy) fs.place(path, bytes)
    wal = await open(fs)
    await write(wal, 'new', 150)
    expect(await resume(wal, position)).toEqual(lostAfter(101, 200))
    expect(await resume(wal, shared)).toBe(101)
    await expect(next).rejects.toEqual(lostAfter(101, 200))
    expect(follower.status).toBe('failed')
    const again = await followWal(directory, { fileSystem: fs, encoding: text() })
    const stale = again.consumer('view', { directory: '/checkpoints' })
    await expect(stale.run(() => undefined)).rejects.toEqual(lostAfter(101, 200))
    expect((await verifyWal(directory, { fileSystem: fs })).findings).toEqual([])
    await again.close()
    await follower.close()
    await wal.close()
  })

  it('fails a follower if it is several epochs old, with or without new writes', async () => {
    for (const isWritten of [true, false]) {
      const fs = new SimulatedFileSystem()
      await openTimes(fs, 2, { format })
      const copy = await filesIn(fs)
      await openTimes(fs, 4)
      const clock = new ManualClock()
      const { wal: follower, log } = await follow(directory, { fileSystem: fs }, clock)
      const next = follower.tail(7).next()
      next.catch(() => undefined)
      for (const name of await segments(fs)) fs.remove(`${directory}/${name}`)
      for (const [path, bytes] of copy) fs.place(path, bytes)
      if (isWritten) await openTimes(fs, 1)
      await log.refresh()
      // Outlast the retry period for stale caches.
      clock.advance(6000)
      await until(() => follower.status === 'failed')
      await expect(next).rejects.toEqual(lostAfter(3, 6))
      await follower.close()
    }
  })

  it('diverges whether its first write is an append, a rotation or a truncation', async () => {
    for (const first of ['append', 'rotate', 'truncateAfter', 'reset'] as const) {
      const fs = new SimulatedFileSystem()
      await openTimes(fs, 3, { format })
      const copy = await filesIn(fs)
      const original = await open(fs)
      await original.append('of the original')
      const position = await positionAt(original, 4)
      await original.close()
      const wal = await open(await restore(copy))
      if (first === 'rotate') await wal.rotate()
      if (first === 'truncateAfter') await wal.truncateAfter(2)
      if (first === 'reset') await wal.reset(4)
      await write(wal, 'of the copy', 3)
      expect([first, await resume(wal, position)]).toEqual([first, expect.objectContaining({ lost: 'after' })])
      await wal.close()
    }
  })
})

describe.each(formats)('hundreds of epochs, format %s', format => {
  it('share one segment, and positions in all of them are validated', async () => {
    const fs = new SimulatedFileSystem()
    await openTimes(fs, 20, { format })
    const copy = await restore(await filesIn(fs))
    await openTimes(copy, 1)
    const copied = await open(copy)
    const foreign = await positionAt(copied, 21)
    const common = await positionAt(copied, 15)
    await copied.close()
    const early = await open(fs)
    const seventh = await positionAt(early, 7)
    await early.close()
    await openTimes(fs, 280)
    expect(await segments(fs)).toHaveLength(1)
    const wal = await open(fs)
    expect(await resume(wal, foreign)).toEqual(expect.objectContaining({ code: 'WAL_TRUNCATED', lost: 'after' }))
    expect(await resume(wal, common)).toBe(16)
    for (const index of [1, 21, 150, 299]) expect(await resume(wal, await positionAt(wal, index))).toBe(index + 1)
    const forged = (await positionAt(wal, 7)).replace(/[0-9a-f]{16}$/, '0123456789abcdef')
    expect(await resume(wal, forged)).toEqual(expect.objectContaining({ lost: 'after', lastIndex: 7 }))
    await wal.close()
    // A truncation records the epoch of the last surviving entry, so its position stays valid after it is deleted.
    const truncated = await open(fs)
    await truncated.truncateAfter(7)
    await truncated.append('eight')
    await truncated.truncateBefore(8)
    expect(await resume(truncated, seventh)).toBe(8)
    await truncated.close()
  })

  it('are validated by followers, in sealed segments and after head truncation', async () => {
    const fs = new SimulatedFileSystem()
    await openTimes(fs, 240, { format, rotation: { maxEntries: 120 } })
    const wal = await open(fs)
    const [old, last] = [await positionAt(wal, 60), await positionAt(wal, 120)]
    const follower = await followWal(directory, { fileSystem: fs, encoding: text() })
    const resumeOnFollower = async (position: string) => {
      const consumer = follower.consumer('c', { directory: '/checkpoints', from: { position } })
      return (
        await consumer
          .chunks({ chunkMaxEntries: 1 })
          .next()
          .finally(() => consumer.close())
      ).value?.firstIndex
    }
    expect(await resumeOnFollower(old)).toBe(61)
    await expect(resumeOnFollower(old.replace(/.$/, digit => (digit === '0' ? '1' : '0')))).rejects.toMatchObject({
      lost: 'after',
    })
    await follower.close()
    await wal.truncateBefore(121, { keepHeld: false })
    expect(await resume(wal, last)).toBe(121)
    expect(
      await resume(
        wal,
        last.replace(/.$/, digit => (digit === '0' ? '1' : '0')),
      ),
    ).toMatchObject({ lost: 'after' })
    await wal.close()
  })
})

describe('opening a log', () => {
  it('without writing changes no segment and starts no epoch', async () => {
    const fs = new SimulatedFileSystem()
    await openTimes(fs, 2)
    const before = await filesIn(fs)
    const wal = await open(fs)
    const position = await positionAt(wal, 2)
    await wal.close()
    const after = await filesIn(fs)
    for (const [path, bytes] of before) if (path.endsWith('.wal')) expect(after.get(path)).toEqual(bytes)
    const again = await open(fs)
    expect(await positionAt(again, 2)).toBe(position)
    await again.close()
  })

  it('on a full disk starts the epoch when the first append succeeds', async () => {
    const fs = new SimulatedFileSystem()
    await openTimes(fs, 2)
    const wal = await open(fs)
    fs.failNth(1, { error: 'ENOSPC', filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal') })
    const pending = wal.append('held')
    await until(() => wal.status === 'paused')
    await wal.resume()
    expect(await pending).toBe(3)
    const positions = [await positionAt(wal, 2), await positionAt(wal, 3)]
    expect(new Set(positions.map(position => position.split('-')[1]))).toEqual(new Set(['2', '3']))
    const killed = fs.kill()
    const recovered = await open(killed)
    for (const position of positions.slice(0, 1)) expect(await resume(recovered, position)).toBe(3)
    expect((await verifyWal(directory, { fileSystem: killed })).findings).toEqual([])
    await recovered.close()
  })

  it('after a crash preserves the epochs of the entries that recovery copies', async () => {
    const fs = new SimulatedFileSystem()
    await openTimes(fs, 2)
    const wal = await open(fs, { sync: 'never' })
    await write(wal, 'unproven', 0)
    wal.submit('unproven')
    await wal.waitForCommit(3)
    const position = await positionAt(wal, 3)
    const killed = fs.kill()
    killed.remove(`${directory}/watermark`)
    const recovered = await open(killed)
    expect(recovered.recoveryReport.copiedEntries).toBe(1)
    await recovered.append('after recovery')
    expect(await resume(recovered, position)).toBe(4)
    await recovered.close()
  })
})

it.each(['truncateAfter', 'reset'] as const)('stays open if %s() cannot read the old epochs', async call => {
  const fs = new SimulatedFileSystem()
  await openTimes(fs, 3)
  const wal = await open(fs)
  const { path } = (await wal.rotate())!

  let isDamaged = true
  fs.failNth(1, {
    sticky: true,
    filter: operation => isDamaged && operation.kind === 'read' && operation.path === path,
  })
  const removeAll = () => (call === 'reset' ? wal.reset(1) : wal.truncateAfter(0))
  await expect(removeAll()).rejects.toMatchObject({ code: 'WAL_IO' })
  expect(await wal.append('next')).toBe(4)

  isDamaged = false
  await removeAll()
  expect(wal.lastIndex).toBe(0)
  await wal.close()
})

it('keeps the entries that replaced those of a consumer while the old epochs cannot be read', async () => {
  const fs = new SimulatedFileSystem()
  const options = { reserveBytes: 0, logger: fakeLogger().logger }
  await openTimes(fs, MAX_EPOCHS + 2, options)
  const first = await open(fs, options)
  await first.rotate()
  const replacedIndex = await first.append('removed')
  await first.consumer('mailer').checkpoint(replacedIndex)
  await first.truncateAfter(replacedIndex - 1)
  await first.append('owed')
  await first.rotate()
  const oldest = first.segments()[0]!.path
  await first.close()

  const clock = new ManualClock()
  await using wal = await openWithFsync(fs, { ...options, clock, retention: { maxSegments: 1 } })
  const fault = fs.failNth(1, {
    error: 'EMFILE',
    sticky: true,
    filter: ({ kind, path }) => kind === 'open' && path === oldest,
  })
  const runRetention = async () => {
    await wal.append('new').then(() => wal.rotate())
    clock.advance(60_000)
    await turns(20)
  }
  await runRetention()
  expect([fault.fired > 0, wal.firstIndex]).toEqual([true, 1])
  await walError(wal.entryId(1), 'WAL_IO')

  fs.clearFaults()
  await runRetention()
  expect(wal.firstIndex).toBe(replacedIndex)
})
