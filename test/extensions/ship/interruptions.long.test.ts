import { once } from 'node:events'
import { describe, expect, it, vi } from 'vitest'
import type { ShipOptions } from '../../../src/extensions/ship/index.js'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { followWal, text, type Wal } from '../../../src/index.js'
import { NEXT_SEGMENT_NAME, WATERMARK_NAME } from '../../../src/segments/model/name.js'
import { deferred } from '../../../src/util/waiters.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ArchiveFixture, expectSameLog, fill, shipEach, shippedLog, unreachable } from '../../helpers/ship/fixture.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'
import { until, walError } from '../../helpers/waiting.js'

/** Starts a shipper whose first request fails. It claims the archive once the clock advances. */
async function shipWithDelayedClaim(fixture: ArchiveFixture, wal: Wal<string>, store = fixture.connect()) {
  await fixture.timestamp()
  await fixture.markAsShipped(wal)
  store.before = unreachable
  const shipper = await fixture.ship(wal, {}, store)
  store.before = undefined
  return shipper
}

/** Leaves a claim that no upload follows. */
async function claimAndDie(fixture: ArchiveFixture, wal: Wal<string>, options: ShipOptions = {}) {
  const store = fixture.connect()
  const objects = store.names.length
  store.before = ({ kind }) => kind === 'put' && store.names.length > objects && unreachable()
  fixture.kill(await fixture.ship(wal, options, store))
}

/** Replaces entry 3, and deletes the segment that shows whether the log ever had the original. */
async function truncateBothEnds(wal: Wal<string>) {
  await wal.truncateAfter(2)
  await fill(wal, 2)
  await wal.truncateBefore(4, { keepHeld: false })
}

describe('a delayed claim', () => {
  it('survives EMFILE at each local read, as does the upload after it', async () => {
    const { fixture, wal, shipper: first } = await shippedLog()
    const consumer = wal.consumer('mailer')
    await shipEach(wal, first, 1)
    await first.close()

    let nth = 0
    for (let hasFired = true; hasFired; ) {
      await consumer.checkpoint(await wal.append('entry'))
      const shipper = await shipWithDelayedClaim(fixture, wal)
      const fault = fixture.fs.failNth(++nth, { error: 'EMFILE', filter: ({ kind }) => /open|list/.test(kind) })
      await fixture.drive(shipper.flush())
      hasFired = fault.fired > 0
      fixture.fs.clearFaults()
      expect((await fixture.restored()).consumers()).toMatchObject([{ checkpointIndex: wal.lastIndex }])
      await shipper.close()
    }
    expect(nth).toBeGreaterThan(5)
  })

  it.each([false, true])('of a closing shipper does not fence its successor (reopened log: %s)', async reopens => {
    const fixture = new ArchiveFixture()
    let wal = await fixture.open()
    const store = fixture.connect()
    const shipper = await shipWithDelayedClaim(fixture, wal, store)
    store.before = unreachable
    const events: string[] = []
    shipper.on('fail', () => events.push('fail')).on('close', () => events.push('close'))
    const closing = shipper.close()
    if (reopens) {
      // The lock is free at the event, and close() then still waits for the shipper.
      await Promise.race([once(wal, 'close'), wal.close()])
      wal = await fixture.open({ directory: wal.directory })
    }
    const successor = await fixture.ship(wal)
    store.before = undefined
    await walError(fixture.drive(closing), 'WAL_CLOSED')
    await shipEach(wal, successor, 1)
    expect([shipper.status, shipper.failure, events]).toEqual(['closed', undefined, ['close']])
  })

  it('of a closing shipper succeeds after a promotion', async () => {
    const { fixture, wal, shipper: first } = await shippedLog()
    await shipEach(wal, first, 1)
    const promoted = await fixture.promoted()
    const shipper = await shipWithDelayedClaim(fixture, promoted)
    await fill(promoted, 2)
    await fixture.drive(shipper.close())
    await expectSameLog(await fixture.restored(), promoted)
  })

  it('of a closing shipper succeeds after its own claim, which it could not read back', async () => {
    const fixture = new ArchiveFixture()
    const { store } = fixture
    const wal = await fixture.open()
    await fill(wal, 2)
    await fixture.markAsShipped(wal)
    store.after = ({ kind }) => kind === 'put' && unreachable()
    const shipper = await fixture.ship(wal)
    store.after = undefined
    vi.spyOn(store, 'get').mockResolvedValueOnce(undefined)
    await fixture.drive(shipper.close())
    await expectSameLog(await fixture.restored(), wal)
  })

  it('ships the durable entries of a log that has failed', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open()
    await claimAndDie(fixture, wal)
    const shipper = await shipWithDelayedClaim(fixture, wal)
    await fill(wal, 2)
    fixture.fs.failNth(1, { filter: ({ kind, path }) => kind === 'write' && !path.includes('consumers') })
    await fill(wal, 1).catch(() => {})
    expect(wal.status).toBe('failed')
    await fixture.drive(shipper.waitForShipped(2))
    expect(await fixture.restore()).toMatchObject({ lastIndex: 2 })
    await wal.close().catch(() => {})
  })

  it('of a closing shipper succeeds if it has no successor', async () => {
    const { fixture, wal, shipper: first } = await shippedLog()
    await first.close()
    const shipper = await shipWithDelayedClaim(fixture, wal)
    await fill(wal, 2)
    await wal.close()
    await fixture.drive(shipper.close())
    expect(await fixture.restore()).toMatchObject({ lastIndex: 2 })
  })

  it.each([false, true])('accepts a promoted log that has truncated both ends (earlier claim: %s)', async restarts => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    const promoted = await fixture.promoted()
    if (restarts) await claimAndDie(fixture, promoted)

    const successor = await shipWithDelayedClaim(fixture, promoted)
    await truncateBothEnds(promoted)
    await fixture.drive(successor.flush())
    await expectSameLog(await fixture.restored(), promoted)
  })

  it('refuses an interrupted rollback that follows the promotion of another copy', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    const older = await fixture.restored({ index: 2 })
    await fixture.promoted()
    await claimAndDie(fixture, older, { takeOver: true, rollback: true })

    const successor = await shipWithDelayedClaim(fixture, older)
    await truncateBothEnds(older)
    expect(await walError(fixture.drive(successor.flush()), 'WAL_FENCED')).toMatchObject({ lastIndex: 3 })
  })

  it.each([false, true])('accepts a promoted log that was empty (empty segment: %s)', async rotates => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 2)
    if (rotates) await wal.rotate()
    await wal.truncateBefore(3, { keepHeld: false })
    await shipper.close()

    const promoted = await fixture.promoted()
    const successor = await shipWithDelayedClaim(fixture, promoted)
    await fill(promoted, 1)
    await fixture.drive(successor.flush())
    await expectSameLog(await fixture.restored(), promoted)
  })
})

it.each<[string, (wal: Wal<string>) => Promise<unknown>]>([
  ['append()', wal => wal.append('c')],
  ['rotate()', wal => wal.rotate()],
  ['truncateAfter()', wal => wal.truncateAfter(1)],
])('restarts after power loss, if an upload ran during any fsync of the first %s', async (_, call) => {
  for (let nth = 1, hasHung = true; hasHung; nth++) {
    const fixture = new ArchiveFixture()
    const first = await fixture.open({ directory: '/log' })
    await fill(first, 2)
    await (await fixture.ship(first)).close()
    await first.close()
    const wal = await fixture.open({ directory: '/log' })

    const [hung, released] = [deferred<boolean>(), deferred<void>()]
    let syncs = 0
    fixture.fs.slow = ({ kind, path }) => {
      if (!kind.startsWith('sync') || path.includes('consumers') || ++syncs !== nth) return undefined
      hung.resolve(true)
      return released.promise
    }
    hasHung = await Promise.race([hung.promise, call(wal).then(() => false)])
    fixture.fs.slow = undefined
    // A new shipper lists the directory, and so also sees a segment that the manifest does not name yet.
    await fixture.ship(wal)
    const [disk, bucket] = [fixture.fs.crashImage({ seed: 0 }), new MemoryStore(new Map(fixture.store.objects))]
    released.resolve()

    const restarted = await fixture.open({ directory: '/log' }, disk)
    await fixture.ship(restarted, {}, bucket)
    await expectSameLog(await fixture.restored({}, bucket), restarted)
  }
})

it('restarts after power loss, if an upload ran after the directory fsync of a rotation had failed', async () => {
  const { fixture, wal, shipper } = await shippedLog({ directory: '/log' })
  await fill(wal, 2)
  await wal.rotate()
  await fill(wal, 2)
  fixture.fs.failNth(1, { filter: ({ kind, path }) => kind.startsWith('sync') && path === '/log' })
  await walError(wal.rotate(), 'WAL_FAILED')
  fixture.kill(shipper)
  await (await fixture.ship(wal)).close()
  expect(await fixture.restore()).toMatchObject({ lastIndex: 4 })

  const restarted = await fixture.open({ directory: '/log' }, fixture.fs.crashImage({ seed: 0 }))
  await fixture.ship(restarted)
  await expectSameLog(await fixture.restored(), restarted)
})

describe('close()', () => {
  it('ships the unsynced entries of a log that is closing', async () => {
    const { fixture, wal, shipper } = await shippedLog({ sync: 'never' })
    await fill(wal, 3)
    const synced = deferred<void>()
    fixture.fs.slow = ({ kind }) => (kind === 'sync' ? synced.promise : undefined)
    fixture.clock.setTimer(synced.resolve, 2000)
    await fixture.drive(Promise.all([wal.close(), shipper.close({ timeoutMs: Infinity })]))
    expect(await fixture.restore()).toMatchObject({ lastIndex: 3 })
  })

  it('rejects or ships every acknowledged entry, whichever fsync of an automatic rotation fails', async () => {
    for (let nth = 1; nth <= 4; nth++) {
      const { fixture, wal, shipper } = await shippedLog({ sync: 'never', segmentMaxBytes: 16_384 })
      await fill(wal, 3, 3000)
      fixture.fs.failNth(nth, { filter: ({ kind, path }) => kind.startsWith('sync') && !path.includes('consumers') })
      await walError(fill(wal, 3, 3000), 'WAL_FAILED')
      await shipper.close().then(
        async () => expect(await fixture.restore()).toMatchObject({ lastIndex: 3 }),
        error => expect(error).toMatchObject({ code: 'WAL_FAILED' }),
      )
    }
  })

  it.each([[['entry']], [[]]])('rejects if a failed log has not synced the batch %j', async batch => {
    const { fixture, wal, shipper } = await shippedLog({ sync: 'never' })
    // A rotation leaves the watermark in the previous segment.
    await fill(wal, 1)
    await wal.rotate()
    await wal.appendBatch(batch, { producer: { id: 'source', sequence: 1 } })
    fixture.fs.failNth(1, { filter: ({ kind, path }) => kind === 'sync' && path.endsWith('.wal') })
    await walError(wal.sync(), 'WAL_FAILED')
    await walError(shipper.waitForShipped(2), 'WAL_FAILED')
    await walError(shipper.close(), 'WAL_FAILED')
  })
})

it('tells a replaced owner why its log grows, and how to release the hold', async () => {
  const { logger, lines } = fakeLogger()
  const { fixture, wal, shipper } = await shippedLog({ logger, retention: { maxSegments: 1 } })
  const { name } = wal.consumers()[0]!
  await fixture.promoted()
  await walError(shipper.flush(), 'WAL_FENCED')

  await fill(wal, 1)
  await wal.rotate()
  const warning = () => lines.find(({ message }) => message === 'retention is delayed by a stopped shipper')
  await until(() => warning() !== undefined)
  expect(warning()).toMatchObject({ level: 'warn', consumer: name, error: expect.stringContaining('failover') })
  expect(wal.firstIndex).toBe(1)

  await wal.deleteConsumer(name)
  await fill(wal, 1)
  await wal.rotate()
  await until(() => wal.firstIndex > 1)
})

it('keeps every shipped entry if a follower starts to ship during any fsync of crash recovery', async () => {
  const { fixture, wal, shipper, store } = await shippedLog({ directory: '/log' })
  const staleWatermark = Buffer.from(fixture.fs.contents(`/log/${WATERMARK_NAME}`))
  await shipEach(wal, shipper, 3)

  for (let nth = 1, syncs = 1; nth <= syncs; nth++) {
    const [disk, bucket] = [fixture.fs.killImage({ seed: 0 }), new MemoryStore(new Map(store.objects))]
    disk.place(`/log/${WATERMARK_NAME}`, staleWatermark)
    syncs = 0
    disk.slow = async ({ kind }) => {
      if (!kind.startsWith('sync') || ++syncs !== nth) return
      await using follower = await followWal('/log', { fileSystem: disk, encoding: text() })
      fixture.kill(await fixture.ship(follower, {}, bucket))
    }
    const recovered = await fixture.open({ directory: '/log' }, disk)
    disk.slow = undefined
    await expectSameLog(await fixture.restored({}, bucket), wal)

    await shipEach(recovered, await fixture.ship(recovered, {}, bucket), 1)
    await expectSameLog(await fixture.restored({}, bucket), recovered)
  }
})

/** The disk as a kill leaves it once `call` has renamed a new segment, which the manifest does not name yet. */
async function killAfterRename(fs: SimulatedFileSystem, call: () => Promise<unknown>): Promise<SimulatedFileSystem> {
  let image: SimulatedFileSystem | undefined
  let hasSegment = false
  fs.slow = ({ kind, path }) => {
    hasSegment ||= path.endsWith(NEXT_SEGMENT_NAME)
    if (hasSegment && kind === 'syncDirectory') image ??= fs.killImage({ seed: 0 })
    return undefined
  }
  await call()
  return image!
}

describe.each(['truncateAfter', 'reset'] as const)('after kills during %s() and during its recovery', method => {
  it.each(['writer', 'follower'])('the shipper of a %s is not fenced', async role => {
    const { fixture, wal, shipper } = await shippedLog({ directory: '/log' })
    await shipEach(wal, shipper, 3)
    fixture.kill(shipper)
    const first = await killAfterRename(fixture.fs, () => wal[method](2))
    const disk = await killAfterRename(first, () => fixture.open({ directory: '/log' }, first))

    await using log = await (role === 'writer'
      ? fixture.open({ directory: '/log' }, disk)
      : followWal('/log', { fileSystem: disk, encoding: text() }))
    fixture.kill(await fixture.ship(log))
    await expectSameLog(await fixture.restored(), wal)
  })
})
