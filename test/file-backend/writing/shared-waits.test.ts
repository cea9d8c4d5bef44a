/* sync() and the end of a stream leave their commit open. They must still promise what they did, and still settle. */
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { deferred } from '../../../src/util/waiters.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { turns, until, walError } from '../../helpers/waiting.js'

/** Each resolves with an index up to which the log must be durable. */
const waits: ((wal: Wal<string>, id: string) => Promise<number>)[] = [
  async (wal, id) => {
    const index = wal.submit(id)
    await wal.sync()
    return index
  },
  async (wal, id) => {
    const index = wal.submit(id)
    await wal.waitForDurable(index)
    return index
  },
  async (wal, id) => {
    const sink = wal.writable()
    await pipeline(Readable.from([id, id]), sink)
    return sink.lastIndex!
  },
  async (wal, id) => {
    const appended = wal.append(id, { producer: { id, sequence: 1 } })
    return (await Promise.all([appended, wal.deleteProducer(id)]))[0]
  },
]

test.each([
  { sync: 'always', dsync: true },
  { sync: 'always', dsync: false },
  { sync: { intervalMs: 1000 }, dsync: false },
] as const)('what a shared wait has acknowledged survives power loss, with %j', async options => {
  for (let seed = 1; seed <= 40; seed += 6) {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { ...options, clock: new ManualClock(), rotation: { maxEntries: 37 } })
    const acknowledged = { index: 0, calls: 0 }
    const crashed = deferred<{ disk: SimulatedFileSystem; index: number }>()
    const caller = async (id: number) => {
      for (let round = 0; round < 6; round++) {
        await turns((id * seed + round) % 4)
        const index = await waits[(id + round) % waits.length]!(wal, `${id}/${round}`)
        acknowledged.index = Math.max(acknowledged.index, index)
        if (++acknowledged.calls === seed) crashed.resolve({ index: acknowledged.index, disk: fs.crash({ seed }) })
      }
    }
    for (let id = 0; id < 8; id++) caller(id).catch(() => undefined)
    const { disk, index } = await crashed.promise
    await using after = await openLog(disk, { clock: new ManualClock() })
    expect(after.lastIndex).toBeGreaterThanOrEqual(index)
  }
})

test('a sync() during the fsync of another one gets its own', async () => {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs, { sync: 'never' })
  await wal.append('a')
  let second: Promise<void> | undefined
  fs.onOperation = ({ kind, path }) => {
    if (kind !== 'sync' || !path.endsWith('.wal') || second !== undefined) return
    wal.submit('b')
    second = wal.sync()
  }
  await wal.sync()
  await second
  expect(wal.durableIndex).toBe(2)
})

test('a writer that never stops does not postpone a sync()', async () => {
  await using wal = await openLog(undefined, { sync: 'never' })
  let isSynced = false
  wal.submit('first')
  void wal.sync().then(() => (isSynced = true))
  for (let sequence = 1; !isSynced; sequence++) {
    expect(sequence).toBeLessThan(1000)
    wal.submit('more')
    void wal.appendBatch([], { producer: { id: 'p', sequence } })
    await turns(1)
  }
})

test('a truncation of later entries in the same commit does not affect a sync()', async () => {
  await using wal = await openLog(undefined, { sync: 'never' })
  wal.submit('kept')
  const synced = wal.sync()
  wal.submit('removed')
  await Promise.all([synced, wal.truncateAfter(1)])
  expect([wal.durableIndex, wal.lastIndex]).toEqual([1, 1])
})

test('a sync() rejects if its commit fails', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  new DiskSwitch(fs).set('broken')
  wal.submit('a')
  const synced = wal.sync()
  wal.submit('b')
  await Promise.all([walError(synced, 'WAL_FAILED'), walError(wal.sync(), 'WAL_FAILED')])
  await walError(wal.close(), 'WAL_FAILED')
})

test('on a full disk, an abort ends only its own sync()', async () => {
  const fs = new SimulatedFileSystem()
  const disk = new DiskSwitch(fs)
  await using wal = await openLog(fs, { clock: new ManualClock() })
  const controller = new AbortController()
  disk.set('full')
  wal.submit('a')
  const [aborted, other] = [wal.sync({ signal: controller.signal }), wal.sync()]
  await until(() => wal.status === 'paused')
  controller.abort()
  await expect(aborted).rejects.toMatchObject({ name: 'AbortError' })
  disk.set('ok')
  await Promise.all([wal.resume(), other])
  expect(wal.durableIndex).toBe(1)
})

test('a sync() rejects once close() has discarded an empty batch on a full disk', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { clock: new ManualClock() })
  new DiskSwitch(fs).set('full')
  const batch = wal.appendBatch([], { producer: { id: 'p', sequence: 1 } })
  await until(() => wal.status === 'paused')
  const closing = wal.close()
  await walError(batch, 'WAL_NO_SPACE')
  await walError(wal.sync(), 'WAL_NO_SPACE')
  await closing
})

const retention = { maxBytes: 2 ** 20, deleteConsumed: true, holdForConsumers: ['uplink'] }
const LINE = 'x'.repeat(1000)

test('a sync() resolves if its commit is the one that fills the log', async () => {
  await using wal = await openLog(undefined, { retention, clock: new ManualClock() })
  while (wal.status === 'open') {
    const index = wal.submit(LINE)
    let isSynced = false
    void wal.sync().then(() => (isSynced = true))
    wal.submit(LINE.repeat(4))
    await until(() => isSynced)
    expect(wal.durableIndex).toBeGreaterThanOrEqual(index)
  }
})

test('a log that fails while its queue is suspended rejects earlier and later calls, and closes', async () => {
  const wal = await openLog(new SimulatedFileSystem(), { sync: 'never' })
  const { writer } = internalsOf(wal)!.log as FileLog<string, string>
  await wal.append('unsynced')
  writer.writeAfter(new Promise(() => {}))
  await turns()
  const calls = () => [wal.waitForDurable(1), wal.sync(), wal.append('next'), wal.rotate(), wal.truncateBefore(2)]
  const earlier = calls()
  writer.failWhile('writing', new Error('EIO'))
  await Promise.all([...earlier, ...calls()].map(call => walError(call, 'WAL_FAILED')))
  await wal.close()
  expect(wal.durableIndex).toBe(0)
})

describe('the shutdown of a full log', () => {
  const ENTRIES = 3000

  async function fullLog() {
    const logger = { debug: vi.fn(), info: vi.fn(), warn: vi.fn(), error: vi.fn() }
    const wal = await openLog(undefined, { retention, logger })
    for (let i = 0; i < ENTRIES; i++) wal.submit(LINE)
    return { wal, errors: logger.error.mock.calls }
  }

  test.each(['before', 'during'])('logs the entries that it discards, if the log pauses %s close()', async when => {
    const { wal, errors } = await fullLog()
    if (when === 'before') await until(() => wal.status === 'paused')
    await walError(wal.close(), 'WAL_NO_SPACE')
    const entries = ENTRIES - wal.lastIndex
    expect(errors).toEqual([[expect.objectContaining({ entries }), 'closed without space, entries discarded']])
  })

  test('stores every accepted entry if sync() precedes stop()', async () => {
    const { wal, errors } = await fullLog()
    await until(() => wal.status === 'paused')
    const uplink = wal.consumer('uplink')
    const running = uplink.run(() => turns(), { chunkMaxEntries: 100 })
    await wal.sync()
    await Promise.all([uplink.stop(), running])
    await wal.close()
    expect([wal.lastIndex, errors]).toEqual([ENTRIES, []])
  })
})
