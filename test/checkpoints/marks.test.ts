// What all backends share is in test/contract/holds-suite.ts.
import { describe, expect, it, vi } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { copyWal, repairWal, trimWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, health, openWal, text } from '../../src/index.js'
import { fill } from '../helpers/consumers/logs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { openLog } from '../helpers/open-log.js'
import { until, walError } from '../helpers/waiting.js'

const LISTED = { retention: { maxBytes: 2 ** 30, holdForConsumers: ['export'] } }

/** The disk after power loss, while a consumer was waiting for its first entry. */
async function afterPowerLoss() {
  const fs = new SimulatedFileSystem()
  await using wal = await openLog(fs)
  void wal.consumer('mailer').run(() => {})
  await using follower = await followWal('/log', { encoding: text(), fileSystem: fs })
  await until(() => follower.consumers().length > 0)
  await wal.rotate()
  await new Promise(setImmediate)
  return fs.crashImage({ seed: 1 })
}

describe('a consumer that has run on an empty log', () => {
  it('keeps its entries from trim, also in a backup', async () => {
    const fileSystem = await afterPowerLoss()
    const wal = await openLog(fileSystem)
    await fill(wal, 3)
    await wal.rotate()
    await wal.backup('/backup')
    await wal.close()
    for (const directory of ['/log', '/backup'])
      expect(await trimWal(directory, { keepBytes: 0, fileSystem })).toMatchObject({
        firstIndex: 1,
        consumers: ['mailer'],
      })
  })

  it('keeps its entries in a repaired log', async () => {
    const fileSystem = await afterPowerLoss()
    const wal = await openLog(fileSystem)
    await fill(wal, 3)
    await wal.close()
    await repairWal('/log', { strategy: 'salvage', dryRun: false, output: '/repaired', fileSystem })
    await using repaired = await openWal('/repaired', { encoding: text(), fileSystem })
    await walError(repaired.truncateBefore(4), 'WAL_UNSUPPORTED')
  })

  it('keeps its entries in a copy, unless that leaves it out', async () => {
    const fileSystem = await afterPowerLoss()
    await using wal = await openLog(fileSystem)
    await fill(wal, 3)
    await using follower = await followWal('/log', { encoding: text(), fileSystem })
    for (const source of [wal, follower]) {
      await using copy = await openLog()
      await copyWal(source, copy)
      await walError(copy.truncateBefore(4), 'WAL_UNSUPPORTED')
      await copy.deleteConsumer('mailer')
      await copy.truncateBefore(4)
    }

    await using copy = await openLog()
    await copyWal(wal, copy, { consumers: false })
    expect(copy.consumers()).toEqual([])
  })

  it('keeps its backlog if a later process opens and closes it', async () => {
    await using wal = await openLog(await afterPowerLoss())
    await fill(wal, 3)
    await wal.consumer('mailer').close()
    await walError(wal.truncateBefore(4), 'WAL_UNSUPPORTED')
  })

  it("can still start from 'end'", async () => {
    await using wal = await openLog(await afterPowerLoss())
    await fill(wal, 3)
    await wal.consumer('mailer', { from: 'end' }).checkpoint()
    await wal.truncateBefore(4)
    expect(wal.firstIndex).toBe(4)
  })

  it('is recorded by close() if the first write has failed', async () => {
    const [fs, { logger, lines }] = [new SimulatedFileSystem(), fakeLogger()]
    const first = await openLog(fs, { logger })
    fs.failNth(1, { filter: ({ path }) => path.includes('@running') })
    const running = first.consumer('mailer').run(() => {})
    await until(() =>
      lines.some(({ message }) => message?.startsWith('could not record a reader that has no checkpoint')),
    )
    await Promise.all([first.close(), running])

    await using wal = await openLog(fs)
    expect(wal.consumers()).toMatchObject([{ name: 'mailer' }])
  })
})

it('holds entries for a listed name in a script without retention, until deleteConsumer()', async () => {
  const fs = new SimulatedFileSystem()
  await (await openLog(fs, LISTED)).close()
  await using wal = await openLog(fs)
  await fill(wal, 3)
  await walError(wal.truncateBefore(4), 'WAL_UNSUPPORTED')
  await wal.deleteConsumer('export')
  await wal.truncateBefore(4)
  expect(wal.firstIndex).toBe(4)
})

it('does not let truncateBefore() pass an entry whose key is being retried', async () => {
  await using wal = await openLog(undefined, { logger: fakeLogger().logger })
  for (const key of ['bad', 'good', 'good']) await wal.append(key, { key })
  const handled: number[] = []
  const handler = (entries: readonly { index: number; key?: string }[]) => {
    if (entries[0]!.key === 'bad') throw new Error('refused')
    handled.push(...entries.map(({ index }) => index))
  }
  const consumer = wal.consumer('mailer')
  void consumer.run(handler, { concurrency: 2, onError: 'retry' })
  await until(() => handled.includes(3) && wal.consumers()[0]!.retryingKeys === 1)
  await consumer.checkpoint()
  await walError(wal.truncateBefore(4), 'WAL_UNSUPPORTED')
})

it('does not list the directory for each checkpoint that it loads or syncs', async () => {
  const fs = new SimulatedFileSystem()
  const first = await openLog(fs)
  await fill(first, 1)
  for (let n = 0; n < 30; n++) await first.consumer(`customer-${n}`).checkpoint(1)
  await first.close()

  await using wal = await openLog(fs)
  const [listSync, list] = [vi.spyOn(fs, 'listSync'), vi.spyOn(fs, 'list')]
  health(wal)
  await internalsOf(wal)!.log.retention!.holds.confirmLowest()
  expect(wal.consumers()).toHaveLength(30)
  const listed = [...listSync.mock.calls, ...list.mock.calls].filter(([path]) => path.endsWith('/consumers'))
  expect(listed.length).toBeLessThan(5)
})
