import { expect, it, onTestFinished, vi } from 'vitest'
import { WalError } from '../../../src/common/errors.js'
import { History } from '../../../src/common/history.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health, openWal, type Wal, type WalConsumer } from '../../../src/index.js'
import { fill, open, runUntil } from '../../helpers/consumers/logs.js'
import { turns, walError } from '../../helpers/waiting.js'

it('rejects the run with WAL_IO if neither the checkpoint nor its directory can be read', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal('/log', { fileSystem })
  fileSystem.failNth(1, { error: 'EMFILE', sticky: true, filter: ({ path }) => path.includes('/consumers/') })
  await expect(wal.consumer('first').run(() => {})).rejects.toMatchObject({ code: 'WAL_IO' })
  await wal.close()
})

/** The consumer has processed 2 of 4 entries, each in its own segment. Its checkpoint cannot be read. */
async function setup() {
  const { wal: first, fs } = await open()
  for (let i = 0; i < 4; i++) await fill(first, 1).then(() => first.rotate())
  await first.consumer('view').checkpoint(2)
  await first.close()

  fs.failNth(1, { error: 'EMFILE', sticky: true, filter: ({ path }) => path.endsWith('/view') })
  const { wal } = await open({ retention: { maxSegments: 2 } }, { fs })
  onTestFinished(() => wal.close())
  return { wal, fs }
}

it('holds every entry while the checkpoint is unreadable, and reads it again for the next run', async () => {
  const { wal, fs } = await setup()
  const consumer = wal.consumer('view', { from: 'end' })
  await expect(consumer.run(() => {})).rejects.toMatchObject({ code: 'WAL_IO' })
  await fill(wal, 1)
  await wal.rotate()
  expect([consumer.lagEntries, wal.firstIndex]).toEqual([5, 1])
  fs.clearFaults()
  expect(await runUntil(consumer, 5)).toEqual([3, 4, 5])
})

it.each<[string, (consumer: WalConsumer<string>) => Promise<void>[]]>([
  ['seek()', consumer => [consumer.seek(5)]],
  ['seek() and close()', consumer => [consumer.seek(1), consumer.close()]],
  ['checkpoint(index) and close()', consumer => [consumer.checkpoint(2), consumer.close()]],
])('still holds every entry if %s cannot replace the checkpoint', async (_, move) => {
  const { wal, fs } = await setup()
  for (const call of move(wal.consumer('view')).map(promise => walError(promise, 'WAL_IO'))) await call
  expect(wal.consumers()[0]!.heldBytes).toBeGreaterThan(0)
  await fill(wal, 1)
  await wal.rotate()
  await turns(50)
  expect(wal.firstIndex).toBe(1)

  fs.clearFaults()
  await wal.consumer('view').seek(4)
  await fill(wal, 1)
  await wal.rotate()
  await expect.poll(() => wal.firstIndex).toBe(4)
})

it('is reported as stopped, and keeps its seek, if neither seek() nor close() could replace it', async () => {
  const { wal, fs } = await setup()
  const consumer = wal.consumer('view')
  await walError(consumer.seek(2), 'WAL_IO')
  await walError(consumer.close(), 'WAL_IO')
  expect(wal.consumers()).toMatchObject([{ state: 'stopped', error: { code: 'WAL_IO' } }])
  fs.clearFaults()
  await wal.consumer('view').close()
  expect(wal.consumers()).toMatchObject([{ state: 'idle', checkpointIndex: 1 }])
})

it.each<[string, (wal: Wal<string>) => Promise<unknown>]>([
  ['seek()', wal => wal.consumer('view').seek(3)],
  ['checkpoint()', wal => wal.consumer('view').checkpoint(4)],
  ['deleteConsumer()', wal => wal.deleteConsumer('view')],
])('fails health() after a failed seek of an open handle, until %s succeeds', async (_, mend) => {
  const { wal, fs } = await setup()
  await walError(wal.consumer('view').seek('end'), 'WAL_IO')
  const { reasons } = health(wal)
  fs.clearFaults()
  expect(reasons).toEqual([expect.stringContaining('Consumer view has stopped')])
  await mend(wal)
  expect(health(wal).reasons).toEqual([])
})

it('can be awaited before its run once it is reopened', async () => {
  const { wal, fs } = await setup()
  const old = wal.consumer('view')
  await expect(old.run(() => {})).rejects.toMatchObject({ code: 'WAL_IO' })
  fs.clearFaults()
  await old.close()

  const consumer = wal.consumer('view')
  await Promise.all([consumer.waitForCaughtUp().then(() => consumer.stop()), consumer.run(() => {})])
  expect(consumer.checkpointIndex).toBe(4)
})

it('reads it again for a new handle, and still reports the run that has stopped', async () => {
  const { wal, fs } = await setup()
  await expect(wal.consumer('view').run(() => {})).rejects.toMatchObject({ code: 'WAL_IO' })
  fs.clearFaults()
  expect(wal.consumer('view').checkpointIndex).toBe(2)
  expect(wal.consumers()).toMatchObject([{ state: 'stopped' }])
})

it('reads it again for checkpoint(), which rejects if there is nothing to store', async () => {
  const { wal, fs } = await setup()
  const consumer = wal.consumer('view', { from: 'end' })
  await expect(consumer.checkpoint()).rejects.toMatchObject({ code: 'WAL_IO' })
  fs.clearFaults()
  await consumer.checkpoint(1)
  expect(consumer.checkpointIndex).toBe(2)
})

it('lets retention read it again if nobody opens the consumer', async () => {
  const { wal, fs } = await setup()
  expect(wal.consumers()).toMatchObject([{ state: 'stopped' }])
  fs.clearFaults()
  await fill(wal, 1)
  await wal.rotate()
  await expect.poll(() => wal.firstIndex).toBe(3)
})

it('holds the replacements of truncated entries through a failed read of the epochs', async () => {
  await using wal = (await open()).wal
  await fill(wal, 4)
  await wal.consumer('view').checkpoint(4)
  await wal.truncateAfter(2)
  await fill(wal, 2)
  await wal.rotate()
  const { heldBytes } = wal.consumers()[0]!
  expect(heldBytes).toBeGreaterThan(0)

  const epochs = vi.spyOn(History.prototype, 'epochs', 'get').mockImplementation(() => {
    throw new WalError('WAL_IO', 'too many open files')
  })
  onTestFinished(() => epochs.mockRestore())
  expect(wal.consumers()[0]!.heldBytes).toBeGreaterThanOrEqual(heldBytes)
  epochs.mockRestore()
  expect(wal.consumers()).toMatchObject([{ heldBytes }])
})

it('stays deleted if it becomes readable, and a handle is opened during deleteConsumer()', async () => {
  const { wal, fs } = await setup()
  const deleting = wal.deleteConsumer('view')
  fs.clearFaults()
  const consumer = wal.consumer('view')
  await deleting
  expect(await runUntil(consumer, 4)).toEqual([1, 2, 3, 4])
})
