import { describe, expect, it, onTestFinished } from 'vitest'
import { directoryStore, shipWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, text } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { actAs } from '../../helpers/act-as.js'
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

  it.each([
    ['leaves its hold to the writer if that ships to the same archive', true],
    ['keeps its hold if the writer ships to another archive', false],
  ])('%s', async (_, isSameArchive) => {
    const { wal, follower, store, logger } = await outbox()
    await (await shipWal(follower, store, { logger })).close()
    const archive = isSameArchive ? store : directoryStore(tempDirectory('other'))
    const shipper = await shipWal(wal, archive, { logger, retentionGraceMs: 0 })
    await wal.waitForProcessed('api', await wal.append('a'))
    await shipper.flush()
    await wal.truncateBefore(2, { keepHeld: true })
    expect(wal.firstIndex).toBe(isSameArchive ? 2 : 1)
  })

  it('does not pause a full log', async () => {
    const { wal, deliver, endOutage } = await duringOutage()
    for (let n = 0; n < 30; n++) await deliver('x'.repeat(16_000))
    expect(wal.firstIndex).toBeGreaterThan(1)
    endOutage()
  })

  it('is refused if it may not write its mark, unless it has hold: false', async () => {
    const { fs, follower, store, logger } = await outbox()
    const open = fs.open.bind(fs)
    const readOnly = Object.assign(new Error('read-only file system'), { code: 'EROFS' })
    fs.open = (path, ...rest) => (path.includes('@shipping') ? Promise.reject(readOnly) : open(path, ...rest))

    const error = await walError(shipWal(follower, store, { logger }), 'WAL_UNSUPPORTED')
    expect(error.message).toContain('--no-hold')
    await (await shipWal(follower, store, { logger, hold: false })).close()
  })

  it.runIf(process.geteuid)("does not create the folder of the holds in another user's log", async () => {
    const [fs, { logger }] = [new SimulatedFileSystem(), fakeLogger()]
    await (await openLog(fs, { logger })).close()
    await fs.removeDirectory('/log/consumers')
    using _ = actAs(fs, { uid: 4002, owner: 4001 })
    await using follower = await followWal('/log', { encoding: text(), fileSystem: fs, logger })
    await walError(shipWal(follower, directoryStore(tempDirectory('holds')), { logger }), 'WAL_UNSUPPORTED')
    expect(await fs.stat('/log/consumers')).toBeUndefined()
  })
})

describe('the shipper of a follower, on a log without retention', () => {
  async function plainLog() {
    const [fs, { logger }] = [new SimulatedFileSystem(), fakeLogger()]
    const wal = await openLog(fs, { logger })
    await wal.append('a')
    const follower = await followWal('/log', { encoding: text(), fileSystem: fs, logger })
    onTestFinished(() => follower.close().then(() => wal.close()))
    const marks = async () =>
      (await fs.list('/log/consumers').catch(() => [])).filter(name => name.includes('@shipping'))
    return { wal, follower, logger, marks, store: directoryStore(tempDirectory('holds')) }
  }

  it.each([
    [true, 1],
    [false, 0],
  ])('with hold: %s, leaves %d marks', async (hold, count) => {
    const { follower, store, logger, marks } = await plainLog()
    await (await shipWal(follower, store, { logger, hold })).close()
    expect(await marks()).toHaveLength(count)
  })

  it('leaves no mark for an archive that does not exist', async () => {
    const { follower, logger, marks } = await plainLog()
    await walError(shipWal(follower, directoryStore(`${tempDirectory('holds')}/typo`), { logger }), 'WAL_IO')
    expect(await marks()).toEqual([])
  })

  it('refuses hold: false on a writer', async () => {
    const { wal, store } = await plainLog()
    await walError(shipWal(wal, store, { hold: false }), 'WAL_INVALID_OPTION')
  })

  it('ships the entries after a gap, and fails health() and close() in that run only', async () => {
    const { wal, follower, store, logger } = await plainLog()
    await (await shipWal(follower, store, { logger })).close()
    await wal.append('b')
    await wal.rotate()
    await wal.truncateBefore(await wal.append('c'), { keepHeld: false })
    await follower.catchUp()

    const shipper = await shipWal(follower, store, { logger })
    expect(health(follower).ok).toBe(false)
    expect(await walError(shipper.close(), 'WAL_TRUNCATED')).toMatchObject({ lost: 'before', index: 2 })
    await (await shipWal(follower, store, { logger })).close()

    const gap = { firstIndex: 2, lastIndex: 2 }
    expect(await verifyArchive(store)).toMatchObject({ ok: false, findings: [{ kind: 'gap', ...gap }], lastIndex: 3 })
    expect(await verifyArchive(store, { allowGapsTo: 2 })).toMatchObject({ ok: true, findings: [], gaps: [gap] })
  })
})
