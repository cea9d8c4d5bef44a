import { once } from 'node:events'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { SegmentStore } from '../../src/segments/writing/segment-store.js'
import { deferred } from '../../src/util/waiters.js'
import { fill, open, range, runUntil } from '../helpers/consumers/logs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import type { LogOptions } from '../helpers/open-log.js'
import { turns, until } from '../helpers/waiting.js'

/** Two segments are kept, of one entry each. */
const retention = { maxSegments: 2 }
const small = { segmentMaxBytes: 1 }

/** Appends until retention has deleted entry `index`. */
async function fillUntilDeleted(wal: Wal<string>, index: number): Promise<void> {
  while (wal.firstIndex <= index) {
    await fill(wal, 1)
    if (wal.lastIndex > index + 1000) throw new Error(`entry ${index} stays`)
  }
}

/** Triggers several retention passes. */
async function runRetention(wal: Wal<string>): Promise<void> {
  for (let i = 0; i < 3; i++) {
    await wal.rotate()
    await new Promise(resolve => setTimeout(resolve, 20))
  }
}

/** The size of the segments from the one that has this entry. */
function bytesFrom(wal: Wal<string>, from: number): number {
  const held = wal.segments().filter(({ lastIndex }) => lastIndex >= from)
  return held.reduce((sum, { bytes }) => sum + bytes, 0)
}

describe('retention', () => {
  it('keeps the entries that replace those which a consumer has processed', async () => {
    const { wal } = await open({ ...small, retention })
    const consumer = wal.consumer('diverged')
    await fill(wal, 10)
    await consumer.checkpoint(1)
    await runRetention(wal)
    await Promise.all([consumer.checkpoint(10), wal.truncateAfter(5)])
    await fill(wal, 10)
    await runRetention(wal)
    expect(wal.firstIndex).toBeLessThanOrEqual(6)
  })

  it('resumes a paused log when its consumer catches up, without waiting for checkpointIntervalMs', async () => {
    const clock = new ManualClock()
    const { wal } = await open({ retention: { maxBytes: 256 << 10 }, reserveBytes: 0 }, { clock })
    const consumer = wal.consumer('slow', { checkpointIntervalMs: 60_000 })
    await consumer.checkpoint(0)
    const appends: Promise<unknown>[] = []
    while (wal.status !== 'paused') {
      const pause = once(wal, 'pause')
      appends.push(wal.append('x'.repeat(3000)))
      await Promise.race([appends.at(-1), pause])
      wal.removeAllListeners('pause')
    }
    await turns(50)

    // The clock stands still, so no timer can store the checkpoint.
    const running = consumer.run(() => undefined)
    await until(() => wal.status === 'open')
    await Promise.all(appends)
    await wal.close()
    await running
  })

  it("keeps entries that a consumer has not checkpointed and emits 'held'", async () => {
    const { wal } = await open({ ...small, retention })
    const consumer = wal.consumer('slow')
    const held: number[] = []
    wal.on('held', ({ heldBytes }) => held.push(heldBytes))
    await fill(wal, 3)
    await consumer.checkpoint(2)
    await fill(wal, 10)
    await until(() => held.length > 0)
    expect(held.every(bytes => bytes > 0)).toBe(true)
    expect(wal.firstIndex).toBeLessThanOrEqual(3)
    expect(await runUntil(consumer, 13)).toEqual(range(3, 13))
    await fillUntilDeleted(wal, 12)
    await wal.close()
  })

  it('keeps entries for a closed consumer until it is deleted', async () => {
    const { wal } = await open({ ...small, retention })
    await fill(wal, 3)
    const closed = wal.consumer('closed')
    await closed.checkpoint(1)
    await closed.close()
    await fill(wal, 5)
    await runRetention(wal)
    expect(wal.firstIndex).toBe(2)
    const [info] = wal.consumers()
    expect(info).toMatchObject({ name: 'closed', checkpointIndex: 1, active: false })
    expect(info!.heldBytes).toBe(bytesFrom(wal, 2))
    await wal.deleteConsumer('closed')
    await fillUntilDeleted(wal, 6)
    await wal.close()
  })

  it('ignores a deleted consumer with an open handle until it is used again', async () => {
    const { wal } = await open({ ...small, retention })
    await fill(wal, 3)
    const consumer = wal.consumer('open')
    await consumer.checkpoint(1)
    await fill(wal, 5)
    await runRetention(wal)
    expect(wal.firstIndex).toBe(2)
    await wal.deleteConsumer('open')
    await fillUntilDeleted(wal, 6)
    const { firstIndex } = wal
    await consumer.checkpoint(firstIndex)
    await fill(wal, 5)
    await runRetention(wal)
    expect(wal.firstIndex).toBeLessThanOrEqual(firstIndex + 1)
    await wal.close()
  })

  it('keeps entries for a consumer that reads while it is being deleted', async () => {
    const { wal } = await open({ ...small, retention })
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(1)
    const deleted = wal.deleteConsumer('view')
    const entries = consumer.chunks({ chunkMaxEntries: 1 })
    expect((await entries.next()).value?.lastIndex).toBe(2)
    await deleted
    await fill(wal, 10)
    await runRetention(wal)
    expect((await entries.next()).value?.lastIndex).toBe(3)
    await entries.return?.()
    await wal.close()
  })

  it('keeps entries for a stored consumer that has not been opened since startup', async () => {
    const { wal, fs } = await open(small)
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    await consumer.checkpoint(1)
    await fill(wal, 5)
    await wal.close()
    const { wal: reopened } = await open({ ...small, retention }, { fs })
    await fill(reopened, 2)
    await runRetention(reopened)
    expect(reopened.firstIndex).toBe(2)
    expect(await runUntil(reopened.consumer('view'), 10)).toEqual(range(2, 10))
    await fillUntilDeleted(reopened, 8)
    await reopened.close()
  })

  it('releases the hold of a consumer that is deleted without being opened', async () => {
    const { wal, fs } = await open(small)
    await fill(wal, 3)
    await wal.consumer('view').checkpoint(1)
    await wal.close()
    const { wal: reopened } = await open({ ...small, retention }, { fs })
    await reopened.deleteConsumer('view')
    await fillUntilDeleted(reopened, 5)
    await reopened.close()
  })

  it.each([
    [['view'], 2],
    [[], 2],
    [['other'], 1],
    [false, 8],
  ] as const)('holdForConsumers %j', async (holdForConsumers, first) => {
    const { wal } = await open({ ...small, retention: { ...retention, holdForConsumers } })
    await fill(wal, 3)
    await wal.consumer('view').checkpoint(1)
    await fill(wal, 6)
    await until(() => wal.firstIndex >= first)
    await runRetention(wal)
    expect(Math.min(wal.firstIndex, 8)).toBe(first)
    expect(wal.consumers()[0]!.heldBytes).toBe(bytesFrom(wal, 2))
    await wal.close()
  })

  it('holds for an open consumer that is not listed and has no checkpoint', async () => {
    const { wal } = await open({ ...small, retention: { ...retention, holdForConsumers: ['listed'] } })
    const unlisted = wal.consumer('unlisted')
    await fill(wal, 9)
    await wal.consumer('listed').checkpoint(9)
    await runRetention(wal)
    expect(wal.firstIndex).toBe(1)

    await unlisted.close()
    await fillUntilDeleted(wal, 5)
    await wal.close()
  })

  it('keeps the backlog of an unlisted consumer across a restart, beside a listed one', async () => {
    const options = { ...small, retention: { ...retention, holdForConsumers: ['segments'] } }
    const { wal, fs } = await open(options)
    await fill(wal, 1)
    await runUntil(wal.consumer('trips'), 1)
    await wal.close()

    const { wal: reopened } = await open(options, { fs })
    await fill(reopened, 9)
    await reopened.consumer('segments').checkpoint(10)
    await runRetention(reopened)
    expect(await runUntil(reopened.consumer('trips'), 10)).toEqual(range(2, 10))
    await reopened.close()
  })

  it('warns when a hold takes half of the free disk space', async () => {
    const { wal, fs } = await open({ ...small, retention: {} })
    const warnings: { consumer: string; heldBytes: number; maxBytes: number }[] = []
    wal.on('held', held => warnings.push(held))
    await wal.consumer('slow').checkpoint(0)
    fs.capacityBytes = fs.usedBytes + 40 * 4096
    await fill(wal, 7)
    await runRetention(wal)
    expect(warnings).toEqual([])
    await fill(wal, 7)
    await until(() => warnings.length > 0)
    expect([wal.status, warnings[0]!.consumer]).toEqual(['open', 'slow'])
    await wal.close()
  })

  it('refuses a consumer with its own directory, unless no consumer holds anything', async () => {
    const own = { directory: '/checkpoints' }
    await using holding = (await open({ retention })).wal
    expect(() => holding.consumer('own', own)).toThrow(/no 'directory' on a writer with retention/)
    await using ignoring = (await open({ retention: { ...retention, holdForConsumers: false } })).wal
    await ignoring.consumer('own', own).checkpoint(0)
  })

  it("keeps the position of a consumer whose file is moved into the log, as the refusal of 'directory' advises", async () => {
    const { wal: before, fs } = await open(small)
    await fill(before, 5)
    await before.consumer('own', { directory: '/checkpoints' }).checkpoint(3)
    await before.close()

    for (const name of fs.listSync('/checkpoints')) await fs.rename(`/checkpoints/${name}`, `/log/consumers/${name}`)
    await using wal = (await open({ ...small, retention: { ...retention, holdForConsumers: ['own'] } }, { fs })).wal
    expect(wal.consumer('own').checkpointIndex).toBe(3)
  })

  it("does not keep entries before a consumer's start position", async () => {
    const { wal } = await open({ ...small, retention })
    await fill(wal, 3)
    wal.consumer('late', { from: 'end' })
    await fillUntilDeleted(wal, 3)
    await wal.close()
  })
})

it('lists consumers and applies retention if an old epoch record is corrupt', async () => {
  const { fs, wal: first } = await open()
  let wal = first
  for (const _ of range(1, 130)) {
    await fill(wal, 1)
    await wal.close()
    wal = (await open({}, { fs })).wal
  }
  await wal.rotate()
  await wal.consumer('view').checkpoint(await wal.append('last'))
  const { path, bytes } = wal.segments()[0]!
  await wal.close()
  fs.place(path, fs.contents(path).fill(7, bytes >> 1, (bytes >> 1) + 1000))
  wal = (await open({ retention: { maxSegments: 1 } }, { fs })).wal
  expect(wal.consumers()).toMatchObject([{ checkpointIndex: 131 }])
  await until(() => wal.firstIndex > 1)
})

it.each(['start', { timestamp: 0 }] as const)(
  'a new consumer from %j starts after a segment that is being deleted',
  async from => {
    const { wal, slowDisk, rotated } = await duringDeletion()
    const first = wal.consumer('new', { from }).chunks().next()
    await turns()
    slowDisk.resolve()

    expect((await first).value?.firstIndex).toBe(3)
    await rotated
    await wal.close()
  },
)

it('warns if a new consumer without from misses a segment that is being deleted', async () => {
  const { logger, lines } = fakeLogger()
  const { wal, slowDisk, rotated } = await duringDeletion({ logger })
  const first = wal.consumer('new').chunks().next()
  await turns()
  slowDisk.resolve()

  expect((await first).value?.firstIndex).toBe(3)
  expect(lines.map(line => line.message)).toContain('a new consumer starts after deleted entries')
  await rotated
  await wal.close()
})

it('lets a seek wait for a segment that is being deleted, and refuses a target in it', async () => {
  const { wal, slowDisk, rotated } = await duringDeletion()
  const refused = expect(wal.consumer('index').seek(1)).rejects.toMatchObject({ lost: 'before' })
  const moved = wal.consumer('start').seek('start')
  await turns()
  slowDisk.resolve()

  await Promise.all([refused, moved, rotated])
  expect(wal.consumer('start').checkpointIndex).toBe(2)
  await wal.close()
})

/** Retention has begun to delete entries 1 and 2, and waits for `slowDisk`. */
async function duringDeletion(options: LogOptions = {}) {
  const { truncateBefore } = SegmentStore.prototype
  const slowDisk = deferred<void>()
  const deletion = vi.spyOn(SegmentStore.prototype, 'truncateBefore')
  onTestFinished(() => deletion.mockRestore())
  deletion.mockImplementation(function (this: SegmentStore, index) {
    return slowDisk.promise.then(() => truncateBefore.call(this, index))
  })

  const { wal } = await open({ retention, ...options })
  await fill(wal, 2).then(() => wal.rotate())
  const rotated = fill(wal, 2).then(() => wal.rotate())
  await until(() => deletion.mock.contexts.some(store => (store as SegmentStore).segments.length === 3))
  return { wal, slowDisk, rotated }
}
