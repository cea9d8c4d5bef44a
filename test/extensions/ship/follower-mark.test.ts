import { describe, expect, it, onTestFinished } from 'vitest'
import { directoryStore, shipWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import { startShipper } from '../../../src/extensions/ship/shipping/shipper.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, text } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { turns, walError } from '../../helpers/waiting.js'

async function outbox() {
  const [fs, { logger }] = [new SimulatedFileSystem(), fakeLogger()]
  const retention = { maxBytes: 2 ** 18, holdForConsumers: ['api'], deleteConsumed: true }
  const wal = await openLog(fs, { retention, logger })
  void wal.consumer('api', { checkpointIntervalMs: 1 }).run(() => {})
  const follower = await followWal('/log', { encoding: text(), fileSystem: fs, logger })
  onTestFinished(() => follower.close().then(() => wal.close()))

  async function deliver(data: string) {
    await wal.waitForProcessed('api', await wal.append(data))
    await wal.rotate()
    await turns(50)
  }
  return { fs, wal, follower, logger, deliver, store: directoryStore(tempDirectory('holds')) }
}

describe('the shipper of a follower, beside deleteConsumed', () => {
  async function duringOutage() {
    const log = await outbox()
    const { store, follower, logger } = log
    const shipper = await shipWal(follower, store, { logger })
    const [outage, put] = [deferred<void>(), store.putIfAbsent.bind(store)]
    store.putIfAbsent = (...call) => outage.promise.then(() => put(...call))
    return { ...log, shipper, endOutage: () => outage.resolve() }
  }

  it('gets the entries that were delivered before it could upload them', async () => {
    const { wal, store, shipper, deliver, endOutage } = await duringOutage()
    for (const data of 'abc') await deliver(data)
    expect(wal.firstIndex).toBe(1)
    endOutage()
    await shipper.waitForShipped(3)
    expect(await verifyArchive(store)).toMatchObject({ gaps: [], lastIndex: 3 })
    await expect.poll(() => wal.firstIndex).toBe(4)
  })

  it('releases what it has shipped when it closes, however short its run', async () => {
    const { wal, follower, store, logger, deliver } = await outbox()
    await wal.append('a')
    await follower.catchUp()
    await (await shipWal(follower, store, { logger })).close()
    await wal.rotate()
    await deliver('b')
    await expect.poll(() => wal.firstIndex).toBe(2)
  })

  it.each(['flush', 'waitForShipped'])('lets truncateBefore() pass as soon as %s() has resolved', async method => {
    const { wal, follower, store, logger } = await outbox()
    const shipper = await shipWal(follower, store, { logger })
    await wal.waitForProcessed('api', await wal.append('a'))
    await follower.catchUp()
    await (method === 'flush' ? shipper.flush() : shipper.waitForShipped(1))
    await wal.truncateBefore(2)
    expect(wal.firstIndex).toBe(2)
  })

  it('does not pause a full log', async () => {
    const { wal, deliver, endOutage } = await duringOutage()
    for (let n = 0; n < 30; n++) await deliver('x'.repeat(16_000))
    expect(wal.firstIndex).toBeGreaterThan(1)
    endOutage()
  })

  it('is refused if it may not write its mark, unless it ships only once', async () => {
    const { fs, follower, store, logger } = await outbox()
    const open = fs.open.bind(fs)
    const readOnly = Object.assign(new Error('read-only file system'), { code: 'EROFS' })
    fs.open = (path, ...rest) => (path.includes('@shipping') ? Promise.reject(readOnly) : open(path, ...rest))

    const error = await walError(shipWal(follower, store, { logger }), 'WAL_UNSUPPORTED')
    expect(error.message).toContain('deleteConsumed')
    await (await startShipper(follower, store, { logger }, { isOnce: true })).close()
  })
})
