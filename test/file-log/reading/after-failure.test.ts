import { describe, expect, it, onTestFinished } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { snapshotStore, type Wal } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

/** Entry 1 is durable. The entries 2 and 3 are acknowledged, and may or may not survive `fail()`. */
async function setUp() {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { sync: 'never', logger: fakeLogger().logger })
  onTestFinished(() => wal.close())
  await wal.append('first', { key: 'k' })
  await wal.sync()
  await wal.append('second', { key: 'k' })
  await wal.append('third', { key: 'k' })

  async function fail() {
    fs.failNth(1, { filter: ({ kind, path }) => kind === 'sync' && path.endsWith('.wal') })
    await walError(wal.sync(), 'WAL_FAILED')
  }
  return { wal, fail }
}

describe('a log whose fsync has failed', () => {
  it.each<[string, (wal: Wal<string>) => Promise<unknown>]>([
    ['replay() from an index', async wal => wal.replay({ from: 3 }).toArray()],
    ['tail() from an index', async wal => wal.tail({ from: 3 }).toArray()],
    ['replay() from a version', async wal => wal.replay({ key: 'k', fromVersion: 3 }).toArray()],
    ['seek()', async wal => wal.consumer('mailer').seek(3)],
    ['checkpoint()', async wal => wal.consumer('mailer').checkpoint(3)],
    ['waitForProcessed()', wal => wal.waitForProcessed('mailer', 2, { timeoutMs: 1 })],
    ['entryId()', wal => wal.entryId(3)],
    ['save()', wal => snapshotStore('/snapshots', { fileSystem: new SimulatedFileSystem() }).save(wal, 3, {})],
  ])('reports the failure to %s among the unsynced entries', async (_, read) => {
    const { wal, fail } = await setUp()
    await fail()
    await walError(read(wal), 'WAL_FAILED')
  })

  it('does not tell a consumer that the unsynced entries before its position were removed', async () => {
    const { wal, fail } = await setUp()
    const consumer = wal.consumer('mailer')
    await Promise.all([fail(), walError(consumer.seek(3), 'WAL_FAILED')])
    await walError(
      consumer.run(() => undefined),
      'WAL_FAILED',
    )
  })

  it('rejects a pending waitForProcessed() for a durable entry that no consumer is reading', async () => {
    const { wal, fail } = await setUp()
    await Promise.all([walError(wal.waitForProcessed('mailer', 1), 'WAL_FAILED'), fail()])
  })

  it('still reads the durable entries', async () => {
    const { wal, fail } = await setUp()
    await fail()
    expect(await wal.replay({ from: 1 }).toArray()).toMatchObject([{ data: 'first' }])
  })
})
