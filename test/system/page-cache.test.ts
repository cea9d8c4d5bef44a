/* What can be read is not thereby durable. Each test leaves something in the page cache, relies on it, and cuts the power. */
import { rmSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { snapshotStore } from '../../src/event-sourcing/snapshots/store.js'
import { trimWal } from '../../src/extensions/admin/trim.js'
import { directoryStore } from '../../src/extensions/ship/stores/directory-store.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../src/extensions/testing/simulation/operation.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { deferred } from '../../src/util/waiters.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { fill } from '../helpers/log-fixture.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { turns, until, walError } from '../helpers/waiting.js'

type Filter = (operation: SimulatedOperation) => boolean

const syncOf =
  (suffix: string): Filter =>
  ({ kind, path }) =>
    kind.startsWith('sync') && path.endsWith(suffix)

/** Seed 0 loses everything that is not durable. */
const afterPowerLoss = (fs: SimulatedFileSystem) => fs.crashImage({ seed: 0 })
const retention = { holdForConsumers: ['sink'], deleteConsumed: true }

async function logOfFourSegments() {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { rotation: { maxEntries: 2 } })
  for (let n = 0; n < 7; n++) await wal.append('entry')
  return { fs, wal }
}

describe.each(['is killed before', 'fails'])('a process that %s the fsync', fault => {
  /** Returns the disk as the next process finds it. */
  async function interrupt(fs: SimulatedFileSystem, filter: Filter, work: () => Promise<unknown>) {
    // Neither that operation nor any later one of a killed process has an effect.
    let isDead = false
    const kill = { filter: (each: SimulatedOperation) => (isDead ||= filter(each)), sticky: true, harmless: true }
    fs.failNth(1, fault === 'fails' ? { filter } : kill)
    await expect(work()).rejects.toThrow()
    return fs.killImage({ seed: 0 })
  }

  describe.each(['content', 'name'])("of a checkpoint's %s", part => {
    async function unsyncedCheckpoint() {
      const { fs, wal } = await logOfFourSegments()
      const consumer = wal.consumer('sink')
      if (part === 'content') for (const index of [1, 2]) await consumer.checkpoint(index)
      return interrupt(fs, syncOf(part === 'content' ? '/sink' : '/consumers'), () => consumer.checkpoint(6))
    }

    const uses: Record<string, (fs: SimulatedFileSystem) => Promise<unknown>> = {
      async retention(fs) {
        await using wal = await openLog(fs, { retention })
        await until(() => wal.firstIndex === 7)
      },
      'trimWal()': fileSystem => trimWal('/log', { before: 7, fileSystem }),
      'firstLiveIndex()': async fs => (await openLog(fs)).firstLiveIndex(),
      'compact()': async fs => (await openLog(fs)).compact(),
      'checkpoint()': async fs => (await openLog(fs)).consumer('sink').checkpoint(6),
    }
    test.each(Object.entries(uses))('has it stored again by %s', async (_name, use) => {
      const fs = await unsyncedCheckpoint()
      await use(fs)
      await using wal = await openLog(afterPowerLoss(fs))
      expect(wal.consumers()).toMatchObject([{ checkpointIndex: 6 }])
    })
  })

  test('of a trimmed manifest has it stored again before the next open deletes segments', async () => {
    const { fs: first, wal } = await logOfFourSegments()
    await wal.close()
    const before = first.contents('/log/manifest')
    const isTrimmed: Filter = operation =>
      syncOf('/manifest')(operation) && !first.contents('/log/manifest').equals(before)
    const fs = await interrupt(first, isTrimmed, () => trimWal('/log', { before: 7, fileSystem: first }))

    expect((await openLog(fs)).firstIndex).toBe(7)
    expect((await openLog(afterPowerLoss(fs))).firstIndex).toBe(7)
  })

  test("of a snapshot's name has it stored again by prune()", async () => {
    const { fs: first, wal } = await logOfFourSegments()
    const storeOn = (fileSystem: SimulatedFileSystem) => snapshotStore('/snapshots', { fileSystem })
    await storeOn(first).save(wal, 2, 'old')
    const fs = await interrupt(first, syncOf('/snapshots'), () => storeOn(first).save(wal, 6, 'new'))

    expect(await storeOn(fs).prune(wal, { keep: 1 })).toMatchObject({ retainFrom: 7 })
    expect(await storeOn(afterPowerLoss(fs)).load(wal)).toMatchObject({ state: 'new' })
  })

  const creators: Record<string, (fs: SimulatedFileSystem) => Promise<unknown>> = {
    'a log': fs => openLog(fs, { directory: '/a/b/c' }),
    snapshots: async fileSystem =>
      snapshotStore('/a/b/c', { fileSystem }).save((await logOfFourSegments()).wal, 1, 'state'),
  }
  describe.each(Object.entries(creators))('of a new directory for %s', (_name, create) => {
    test.each(['/', '/a', '/a/b'])('in %s has it made durable by the next attempt', async parent => {
      const first = new SimulatedFileSystem()
      const fs = await interrupt(first, syncOf(parent), () => create(first))
      await create(fs)
      expect(await afterPowerLoss(fs).list('/a/b/c')).not.toEqual([])
    })
  })
})

describe('a loaded checkpoint', () => {
  async function consumedLog() {
    const { fs, wal } = await logOfFourSegments()
    await wal.consumer('sink').checkpoint(6)
    await wal.close()
    return fs
  }

  test('keeps retention from deleting for as long as it cannot be synced', async () => {
    const fs = await consumedLog()
    const fault = fs.failNth(1, { filter: syncOf('sink.tmp'), sticky: true })
    const clock = new ManualClock()
    await using wal = await openLog(fs, { retention, clock, logger: fakeLogger().logger })
    const advanceUntil = (condition: () => boolean) =>
      until(() => {
        clock.advance(1000)
        return condition()
      })
    await advanceUntil(() => fault.fired > 1)
    expect(wal.firstIndex).toBe(1)
    fs.clearFaults()
    await advanceUntil(() => wal.firstIndex === 7)
  })

  test('lets retention free a disk that has no space for a new file', async () => {
    const fs = await consumedLog()
    await using wal = await openLog(fs, { retention, reserveBytes: 0 })
    fs.failNth(1, { error: 'ENOSPC', filter: ({ kind }) => kind === 'create', sticky: true })
    await until(() => wal.firstIndex === 7)
  })

  test('stays deleted if deleteConsumer() finds it unlinked', async () => {
    const fs = await consumedLog()
    await fs.unlink('/log/consumers/sink')
    await (await openLog(fs)).deleteConsumer('sink')
    expect(await afterPowerLoss(fs).list('/log/consumers')).toEqual([])
  })
})

test('a log that was renamed into place stays there once it has acknowledged an entry', async () => {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs, { directory: '/restored' })).close()
  await fs.rename('/restored', '/log')
  await (await openLog(fs)).append('entry')
  expect((await openLog(afterPowerLoss(fs))).lastIndex).toBe(1)
})

test('an archive directory syncs the names that it lists, unless it is read-only', async () => {
  const directory = tempDirectory('archive')
  const sync = vi.spyOn(nodeFileSystem, 'syncDirectory')
  onTestFinished(() => {
    sync.mockRestore()
    rmSync(directory, { recursive: true })
  })
  writeFileSync(resolve(directory, 'object'), '')

  sync.mockRejectedValue(Object.assign(new Error('fsync failed'), { code: 'EIO' }))
  await expect(directoryStore(directory).list('')).rejects.toThrow()
  sync.mockRejectedValue(Object.assign(new Error('read-only'), { code: 'EROFS' }))
  expect(await directoryStore(directory).list('')).toHaveLength(1)
})

const waiters: Record<string, (wal: Wal<string>) => Promise<unknown>> = {
  'sync()': wal => wal.sync(),
  'rotate()': wal => wal.rotate(),
  'close()': wal => wal.close(),
}
test.each(Object.entries(waiters))('%s does not repeat a background fsync that fails', async (_name, wait) => {
  const fs = new SimulatedFileSystem()
  const clock = new ManualClock()
  const wal = await openLog(fs, { sync: { intervalMs: 10 }, clock })
  await fill(wal, 3)

  const slowSync = deferred<void>()
  let syncs = 0
  fs.failNth(1, { filter: syncOf('.wal') })
  fs.slow = operation => (syncOf('.wal')(operation) && ++syncs === 1 ? slowSync.promise : undefined)
  clock.advance(10)
  const waiting = walError(wait(wal), 'WAL_FAILED')
  await turns()
  slowSync.resolve()
  await waiting
  await turns()
  expect([syncs, wal.durableIndex]).toEqual([1, 0])
})
