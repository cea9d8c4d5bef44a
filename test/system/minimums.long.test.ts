// Wherever the slowest or earliest of several members decides, it must do so in every order.
import { describe, expect, it } from 'vitest'
import type { LogBackend } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import { copyWal, trimWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, text, type Wal } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../helpers/open-log.js'
import { everyOrder } from '../helpers/orders.js'
import { ArchiveFixture } from '../helpers/ship/fixture.js'
import { MemoryStore } from '../helpers/ship/memory-store.js'
import { turns, until, walError } from '../helpers/waiting.js'

const LOWEST = 2
const LAST_INDEX = 7
const retention = { maxSegments: 1 }

const track = closeAfterEach()
const open = async (fs?: SimulatedFileSystem, options?: LogOptions) =>
  track(await openLog(fs, { reserveBytes: 0, logger: fakeLogger().logger, ...options }))

/** Each entry gets its own segment. */
async function fill(wal: Wal<string>, lastIndex = LAST_INDEX): Promise<void> {
  while (wal.lastIndex < lastIndex) await wal.append('x').then(() => wal.rotate())
}

async function expectToStopAt(wal: Wal<string>, firstIndex: number): Promise<void> {
  await until(() => wal.firstIndex >= firstIndex)
  await turns(20)
  expect(wal.firstIndex).toBe(firstIndex)
}

describe.each(everyOrder(LOWEST, 4, 6))('with members at %i, %i and %i', (...indexes) => {
  /** The names sort in the order of the members, like a directory listing. */
  const nameOf = (index: number) => `member-${indexes.indexOf(index)}`

  async function storeCheckpoints(wal: Wal<string>, options = {}): Promise<void> {
    for (const index of indexes) {
      await using consumer = wal.consumer(nameOf(index), options)
      await consumer.checkpoint(index)
    }
  }

  async function closedLog({ withCheckpoints = true } = {}): Promise<SimulatedFileSystem> {
    const fs = new SimulatedFileSystem()
    await using wal = await open(fs)
    await fill(wal)
    if (withCheckpoints) await storeCheckpoints(wal)
    return fs
  }

  const consumed = { deleteConsumed: true, holdForConsumers: indexes.map(nameOf) }
  it.each([retention, consumed])('retention with %o follows the slowest consumer', async retention => {
    const wal = await open(await closedLog(), { retention })
    const log = internalsOf(wal)!.log as LogBackend<unknown>
    for (const index of indexes.toSorted()) {
      // A rotation starts a pass of retention, which otherwise waits for its timer.
      await fill(wal, wal.lastIndex + 1)
      await expectToStopAt(wal, index + 1)
      expect(await log.retention.holds.confirmLowest()).toMatchObject({ name: nameOf(index), from: index + 1 })
      await wal.consumer(nameOf(index)).checkpoint(LAST_INDEX)
    }
  })

  it('a full log deletes only what the slowest consumer has processed', async () => {
    const wal = await open(await closedLog(), { retention: { maxBytes: 1 << 20 } })
    const appends = Promise.allSettled(Array.from({ length: 12 }, () => wal.append('x'.repeat(100_000))))
    await until(() => wal.status === 'paused')
    await expectToStopAt(wal, LOWEST + 1)
    for (const index of indexes) await wal.deleteConsumer(nameOf(index))
    await appends
  })

  it('retention keeps what the slowest archive lacks', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open({ retention, logger: fakeLogger().logger })
    const ship = (index: number) =>
      fixture.ship(wal, { retentionGraceMs: 0 }, Object.assign(new MemoryStore(), { name: nameOf(index) }))
    const shippers = await Promise.all(indexes.map(ship))
    for (const index of indexes.toSorted()) {
      await fill(wal, index)
      await shippers[indexes.indexOf(index)]!.close()
    }
    await fill(wal)
    await expectToStopAt(wal, LOWEST + 1)
  })

  it('trimWal() stops at the slowest consumer', async () => {
    const report = await trimWal(directory, { before: LAST_INDEX, fileSystem: await closedLog() })
    expect(report.firstIndex).toBe(LOWEST + 1)
  })

  it('compact() and copyWal() erase nothing that the slowest consumer has yet to process', async () => {
    const wal = await open()
    for (const key of ['a', 'b', 'c']) {
      await wal.append('value', { key })
      await wal.deleteKey(key, 'deleted')
    }
    await storeCheckpoints(wal)
    await walError(copyWal(wal, await open(), { consumers: true }), 'WAL_UNSUPPORTED')

    await wal.compact()
    expect((await wal.replay().toArray()).map(({ index }) => index)).toEqual([2, 3, 4, 5, 6])
  })

  it('a checkpoint stays before the oldest entry whose key fails', async () => {
    const wal = await open(undefined, { clock: new ManualClock() })
    // The first entries open the lanes in the order of the members.
    const offset = indexes.length
    for (const index of indexes) await wal.append('ok', { key: `${index}` })
    for (let index = 1; index <= LAST_INDEX; index++)
      await wal.append(indexes.includes(index) ? 'bad' : 'ok', { key: `${index}` })

    const consumer = wal.consumer('keys')
    const handler = async (entries: readonly { data: string }[]) => {
      if (entries[0]!.data === 'bad') throw new Error('down')
    }
    const running = consumer.run(handler, { concurrency: 4, onError: 'retry' })
    await until(() => wal.consumers()[0]!.retryingKeys === indexes.length)
    await Promise.all([consumer.stop(), running])
    expect(consumer.checkpointIndex).toBe(offset + LOWEST - 1)
  })

  it('a position and a follower survive only up to the deepest truncation', async () => {
    const fs = await closedLog({ withCheckpoints: false })
    const wal = await open(fs)
    const follower = track(await followWal(directory, { encoding: text(), fileSystem: fs, pollIntervalMs: 3_600_000 }))
    await follower.getRange(1, LAST_INDEX)
    await wal.consumer('kept').checkpoint(LOWEST)
    await wal.consumer('lost').checkpoint(LOWEST + 1)
    for (const index of indexes) {
      await wal.truncateAfter(index)
      await wal.appendBatch(Array(LAST_INDEX - index).fill(`after ${index}`))
    }

    await follower.catchUp()
    expect(await follower.getRange(1, LAST_INDEX)).toEqual(await wal.getRange(1, LAST_INDEX))
    await wal.close()
    const reopened = await open(fs)
    const firstChunkOf = async (name: string) => (await reopened.consumer(name).chunks().next()).value
    expect(await firstChunkOf('kept')).toMatchObject({ firstIndex: LOWEST + 1 })
    await walError(firstChunkOf('lost'), 'WAL_TRUNCATED')
  })

  it.each(['in one commit', 'in three commits'])('a segment knows its earliest and latest time %s', async how => {
    const fs = new SimulatedFileSystem()
    const wal = await open(fs)
    const entries = indexes.map(timestamp => ({ data: 'x', timestamp }))
    for (const batch of how === 'in one commit' ? [entries] : entries.map(entry => [entry]))
      await wal.appendEntries(batch)

    for (const log of [wal, await open(fs.crashImage({ seed: 0 }))]) {
      await log.rotate()
      expect(log.segments()[0]).toMatchObject({ firstTimestamp: LOWEST, lastTimestamp: 6 })
    }
  })

  it.each<[string, (wal: Wal<string>, index: number) => Promise<unknown>]>([
    ['waitForCommit()', (wal, index) => wal.waitForCommit(index)],
    ['waitForDurable()', (wal, index) => wal.waitForDurable(index)],
    ['waitForProcessed()', (wal, index) => wal.waitForProcessed('worker', index)],
    ['tail with an end', (wal, to) => wal.tail({ to }).toArray()],
    ['key tail with an end', (wal, to) => wal.tail({ key: 'silent', to }).toArray()],
    ['prefix tail with an end', (wal, to) => wal.tail({ keyPrefix: 'silent', to }).toArray()],
  ])('each %s ends at its own index', async (_, wait) => {
    const wal = await open()
    const worker = wal.consumer('worker')
    const ended: number[] = []
    for (const index of indexes) void wait(wal, index).then(() => ended.push(index))
    await turns()
    for (let index = 1; index <= LAST_INDEX; index++) {
      await worker.checkpoint(await wal.append('x', { key: 'other' }))
      const due = indexes.filter(each => each <= index).sort()
      await until(() => ended.length >= due.length)
      expect(ended).toEqual(due)
    }
  })
})
