import { once } from 'node:events'
import { setImmediate } from 'node:timers/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { shipWal, verifyArchive, type WalShipper } from '../../../src/extensions/ship/index.js'
import { followWal, text } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger, freshDefaultLogger } from '../../helpers/fake-logger.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { ArchiveFixture, fill, shippedLog, unreachable } from '../../helpers/ship/fixture.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { until, walError } from '../../helpers/waiting.js'
import { logWithView } from './view-fixture.js'

/** Fills the disk, and returns an append that waits for space. */
async function pause({ fixture, wal }: Awaited<ReturnType<typeof shippedLog>>) {
  fixture.fs.failNth(1, {
    error: 'ENOSPC',
    sticky: true,
    filter: ({ kind, path }) => kind === 'write' && path.includes('.wal'),
  })
  const appended = wal.append('waiting')
  await once(wal, 'pause')
  return { appended }
}

describe("a shipper's close() on a paused log", () => {
  it('ships an earlier append that is acknowledged during the call', async () => {
    const log = await shippedLog({ logger: fakeLogger().logger })
    const { fixture, wal, shipper, store } = log
    await fill(wal, 5)
    const { appended } = await pause(log)
    store.before = async () => {
      fixture.fs.clearFaults()
      await wal.resume()
    }
    await fixture.drive(shipper.close())
    expect(shipper.shippedIndex).toBe(await appended)
  })

  it('logs that the archive lacks the appends that still wait', async () => {
    const logger = { ...fakeLogger().logger, error: vi.fn() }
    const log = await shippedLog({ logger }, { logger })
    const { appended } = await pause(log)
    await log.shipper.close()
    expect(logger.error).toHaveBeenCalledWith(
      expect.anything(),
      expect.stringContaining('shipper closed before all entries were archived'),
    )
    await Promise.all([log.wal.close(), walError(appended, 'WAL_NO_SPACE')])
  })
})

describe("a log's close()", () => {
  it.each(['close', Symbol.asyncDispose] as const)('waits for the last entries of each shipper (%s)', async close => {
    const { fixture, wal, shipper, store } = await shippedLog()
    const otherStore = Object.assign(new MemoryStore(), { name: 'other' })
    const shippers = [shipper, await fixture.ship(wal, {}, otherStore)]
    store.before = otherStore.before = () => setImmediate()
    await fill(wal, 5)
    await wal[close]()
    expect(shippers).toMatchObject(Array(2).fill({ status: 'closed', shippedIndex: 5 }))
  })

  it('waits for the shipper of a follower', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open()
    const follower = await followWal(wal.directory, { encoding: text(), fileSystem: fixture.fs })
    const shipper = await fixture.ship(follower)
    fixture.store.before = () => setImmediate()
    await fill(wal, 5)
    await follower.waitForCommit(5)
    await follower.close()
    expect(shipper).toMatchObject({ status: 'closed', shippedIndex: 5 })
  })

  it('waits for a shipper that is still starting', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open()
    await fill(wal, 5)
    fixture.store.before = () => setImmediate()
    const starting = fixture.ship(wal)
    await wal.close()
    expect(await fixture.restore()).toMatchObject({ lastIndex: 5 })
    expect((await starting).status).toBe('closed')
  })

  it('gives up at the timeout if the key of a starting shipper never arrives', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open()
    const encryption = { keyId: 'a', key: () => new Promise<never>(() => {}) }
    const starting = walError(fixture.ship(wal, { encryption, logger: fakeLogger().logger }), 'WAL_CLOSED')
    await fixture.drive(wal.close())
    await starting
  })

  it('waits for a snapshot', async () => {
    const { wal, store, save, restoredState } = await logWithView()
    store.before = () => setImmediate()
    await save('converted', 2)
    await wal.close()
    expect(await restoredState({}, 2)).toBe('converted')
  })

  it('resolves only after the warning about unshipped entries is printed', async () => {
    const { fixture, wal, store } = await shippedLog({}, { logger: freshDefaultLogger() })
    const printed: string[] = []
    const onWarning = ({ message }: Error) => printed.push(message)
    process.on('warning', onWarning)
    onTestFinished(() => void process.off('warning', onWarning))
    store.before = () => new Promise(() => {})
    await fill(wal, 5)
    const printedAtClose = await fixture.drive(wal.close().then(() => printed.join()))
    expect(printedAtClose).toContain('shipper closed before all entries were archived')
  })
})

describe.runIf(CAN_SHARE)("a shared log's close()", () => {
  it("waits for the owner's shipper, but hands the log over first", async () => {
    const { share } = sharedFixture()
    const store = new MemoryStore()
    const started = deferred<WalShipper>()
    const owner = await share({ onOwner: wal => shipWal(wal, store, { intervalMs: 3_600_000 }).then(started.resolve) })
    const [shipper, client] = [await started.promise, await share()]
    await client.append('first')

    const outage = deferred<void>()
    store.before = () => outage.promise
    void shipper.close({ timeoutMs: Infinity })
    const statusAtClose = owner.close().then(() => shipper.status)
    await until(() => client.isOwner)
    outage.resolve()
    expect(await statusAtClose).toBe('closed')
    expect(await verifyArchive(store)).toMatchObject({ lastIndex: 1 })
  })
})

describe('the pause before a retry', () => {
  /** Leaves five unshipped entries, and a shipper at the start of a long pause. */
  async function inLongPause(failing: 'store' | 'disk' = 'store') {
    const log = await shippedLog({}, { intervalMs: 1000, logger: fakeLogger().logger })
    const { fixture, wal, shipper, store } = log
    let delayMs = 0
    shipper.on('retry', retry => (delayMs = retry.delayMs))
    await fill(wal, 5)
    const open = vi.spyOn(fixture.fs, 'open')
    if (failing === 'store') store.before = unreachable
    else open.mockRejectedValue(new Error('EMFILE'))
    await fixture.advanceUntil(() => delayMs > 12_000)

    const recover = () => {
      store.before = undefined
      open.mockRestore()
    }
    return { ...log, recover }
  }

  it.each(['store', 'disk'] as const)('ends at close() after an error of the %s', async failing => {
    const { shipper, recover } = await inLongPause(failing)
    recover()
    await shipper.close()
    expect(shipper.shippedIndex).toBe(5)
  })

  it('stays below the timeout of close() if the store returns during it', async () => {
    const { fixture, shipper, recover } = await inLongPause()
    fixture.clock.setTimer(recover, 200)
    await fixture.drive(shipper.close({ timeoutMs: 490 }))
    expect(shipper.shippedIndex).toBe(5)
  })

  it.each([
    ['flush()', (shipper: WalShipper) => shipper.flush()],
    ['waitForShipped()', (shipper: WalShipper) => shipper.waitForShipped(5)],
  ])('lasts a second while %s waits, however many callers there are', async (_, wait) => {
    const { fixture, shipper, store, recover } = await inLongPause()
    const { put } = store.counts
    const waits = Array.from({ length: 50 }, () => wait(shipper))
    await setImmediate()
    fixture.clock.advance(1000)
    await setImmediate()
    expect(store.counts.put).toBe(put + 1)

    recover()
    fixture.clock.advance(1000)
    await Promise.all(waits)
  })

  it('lasts a second while the log is paused, and then grows again', async () => {
    const log = await inLongPause()
    const { fixture, wal, shipper } = log
    const delays: number[] = []
    shipper.on('retry', ({ delayMs }) => delays.push(delayMs))
    await pause(log)
    await fixture.advanceUntil(() => delays.length >= 3)
    expect(Math.max(...delays)).toBeLessThanOrEqual(1000)

    fixture.fs.clearFaults()
    await wal.resume()
    await fixture.advanceUntil(() => delays.at(-1)! > 1000)
    log.recover()
  })

  it('grows again after the caller has given up', async () => {
    const { fixture, shipper } = await inLongPause()
    const caller = new AbortController()
    const flushed = shipper.flush({ signal: caller.signal })
    caller.abort()
    await expect(flushed).rejects.toThrow()

    const retry = new Promise<{ delayMs: number }>(resolve => shipper.once('retry', resolve))
    expect((await fixture.drive(retry)).delayMs).toBeGreaterThan(12_000)
  })
})
