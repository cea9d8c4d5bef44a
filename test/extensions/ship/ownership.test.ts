import { setImmediate } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { pruneArchive, verifyArchive } from '../../../src/extensions/ship/index.js'
import { health } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { ArchiveFixture, expectSameLog, fill, readAll, shipEach, shippedLog } from '../../helpers/ship/fixture.js'
import type { MemoryStore } from '../../helpers/ship/memory-store.js'

const FENCED = { code: 'WAL_FENCED' }

/** Blocks the next request of a kind. Resolves, once it is blocked, to a function that releases it. */
function block(store: MemoryStore, hook: 'before' | 'after', kind: string): Promise<() => void> {
  const blocked = deferred<() => void>()
  store[hook] = async call => {
    if (call.kind !== kind) return
    store[hook] = undefined
    await new Promise<void>(blocked.resolve)
  }
  return blocked.promise
}

describe('archive ownership', () => {
  it.each(['restore', 'backup'])('is not inherited by a %s', async kind => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 2)
    let directory = '/copy'
    if (kind === 'restore') directory = (await fixture.restore()).directory
    else await wal.backup(directory)
    const copy = await fixture.open({ directory })
    await expect(fixture.ship(copy)).rejects.toMatchObject(FENCED)
    await shipEach(wal, shipper, 1)

    await fixture.ship(copy, { takeOver: true, rollback: true })
    await expect(shipper.flush()).rejects.toMatchObject(FENCED)
    await copy.backup('/second')
    await expect(fixture.ship(await fixture.open({ directory: '/second' }))).rejects.toMatchObject(FENCED)
    expect(await verifyArchive(store)).toMatchObject({ ok: true, generation: 2, lastIndex: 2 })
  })

  it('keeps a replaced log fenced through compaction, pruning, restarts and further takeovers', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 3)
    await fixture.ship(await fixture.restored(), { takeOver: true })
    let current = await fixture.restored()
    for (let run = 0; run < 3; run++) {
      const next = await fixture.ship(current, { takeOver: run === 0 })
      await current.rotate()
      await shipEach(current, next, 20)
      await current.truncateBefore(current.lastIndex, { keepHeld: false })
      await next.close()
      await current.close()
      current = await fixture.open({ directory: current.directory })
    }
    expect((await pruneArchive(store, { maxAgeMs: 1 })).objects).toBeGreaterThan(0)
    const { names } = store
    await expect(shipEach(wal, shipper, 1)).rejects.toMatchObject(FENCED)
    expect(health(wal).ok).toBe(false)
    for (const options of [{}, { takeOver: true }, { takeOver: true, rollback: true }])
      await expect(fixture.ship(wal, options)).rejects.toMatchObject(FENCED)
    expect(store.names).toEqual(names)
    await expectSameLog(await fixture.restored(), current)
  })

  it('lets a replaced owner take the archive back if that discards nothing, but never with rollback', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    for (let round = 0; round < 2; round++) {
      const successor = await fixture.promoted()
      const next = await fixture.ship(successor)
      await expect(shipEach(wal, shipper, 1)).rejects.toMatchObject(FENCED)
      for (const options of [{}, { takeOver: true, rollback: true }])
        await expect(fixture.ship(wal, options)).rejects.toThrow(/was replaced.*--take-over/)
      await next.flush()

      await shipEach(wal, await fixture.ship(wal, { takeOver: true }), 1)
      await expect(shipEach(successor, next, 1)).rejects.toMatchObject(FENCED)
      await expectSameLog(await fixture.restored(), wal)
    }
  })

  it('does not advise rollback to a replaced owner that lacks entries', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    const successor = await fixture.promoted()
    await shipEach(successor, await fixture.ship(successor), 2)
    const refusal = { ...FENCED, firstIndex: 4, lastIndex: 5, message: expect.not.stringContaining('--rollback') }
    await expect(fixture.ship(wal, { takeOver: true })).rejects.toMatchObject(refusal)
    await expectSameLog(await fixture.restored(), successor)
  })

  it('does not upload the sealed segments of a promoted log again', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await fill(wal, 1, 100_000)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    const promoted = await fixture.promoted()
    for (let start = 0; start < 2; start++)
      expect((await fixture.ship(promoted)).stats().segmentBytes).toBeLessThan(100_000)
  })

  it.each(['before', 'after'] as const)(
    'does not report an upload that stalls across a takeover (%s it is stored)',
    async hook => {
      const { fixture, wal, shipper, store } = await shippedLog()
      await shipEach(wal, shipper, 2)
      const copy = await fixture.restored()
      const flushed = shipEach(wal, shipper, 1)
      const release = await block(store, hook, 'put')
      await shipEach(copy, await fixture.ship(copy, { takeOver: true, rollback: true }, fixture.connect()), 40)
      release()
      await expect(flushed).rejects.toMatchObject(FENCED)
      expect(shipper.shippedIndex).toBe(2)
      await expectSameLog(await fixture.restored(), copy)
    },
  )

  it('ignores a delayed claim that lands on a compacted name', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const copy = await fixture.restored()
    const slow = fixture.connect()
    const takeover = fixture.ship(copy, { takeOver: true, rollback: true }, slow)
    const release = await block(slow, 'before', 'put')
    await shipEach(wal, shipper, 40)
    release()
    const resume = await block(slow, 'after', 'put')
    expect((await fixture.restore()).lastIndex).toBe(40)
    resume()
    await shipEach(copy, await takeover, 1)
    await expect(shipper.flush()).rejects.toMatchObject(FENCED)
    await expectSameLog(await fixture.restored(), copy)
  })

  it('does not reuse data that a delayed prune is about to delete', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    const copy = await fixture.restored()
    await wal.truncateBefore(4, { keepHeld: false })
    await shipper.flush()
    const slow = fixture.connect()
    const pruned = pruneArchive(slow, { maxAgeMs: 1 })
    const release = await block(slow, 'before', 'put')
    await fixture.ship(copy, { takeOver: true })
    release()
    await pruned
    await expectSameLog(await fixture.restored(), copy)
  })

  it('does not reuse data that a delayed prune is about to delete if the owner restarts from a disk snapshot', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    const restarted = await fixture.open({ directory: wal.directory }, fixture.fs.killImage({ seed: 0 }))
    await wal.truncateBefore(4, { keepHeld: false })
    await shipper.flush()
    const slow = fixture.connect()
    const pruned = pruneArchive(slow, { maxAgeMs: 1 })
    const release = await block(slow, 'before', 'put')
    await fixture.ship(restarted)
    release()
    expect((await pruned).objects).toBeGreaterThan(0)
    await expectSameLog(await fixture.restored(), restarted)
  })

  it('keeps the replaced history restorable by time', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await fill(wal, 1)
    for (let i = 0; i < 3; i++) await wal.rotate().then(() => shipEach(wal, shipper, 3))
    const at = await fixture.timestamp()
    const copy = await fixture.restored({ index: 3 })
    await fill(copy, 20)
    await fixture.ship(copy, { takeOver: true, rollback: true })
    await expectSameLog(await fixture.restored(), copy)
    expect(await readAll(await fixture.restored({ at }))).toEqual(await readAll(wal))
  })

  it('lets the owner restart after a crash, but not from an outdated disk snapshot', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 2)
    const outdated = await fixture.open({ directory: wal.directory }, fixture.fs.killImage({ seed: 0 }))
    await shipEach(wal, shipper, 2)
    await fill(outdated, 10)
    await expect(fixture.ship(outdated)).rejects.toMatchObject(FENCED)
    const recovered = await fixture.open({ directory: wal.directory }, fixture.fs.killImage({ seed: 0 }))
    await shipEach(recovered, await fixture.ship(recovered), 1)
    await expect(shipper.flush()).rejects.toMatchObject(FENCED)
    await expectSameLog(await fixture.restored(), recovered)
  })

  it('leaves the owner shipping when it refuses an outdated disk snapshot', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 2)
    const outdated = await fixture.open({ directory: wal.directory }, fixture.fs.killImage({ seed: 0 }))
    await shipEach(wal, shipper, 2)
    const { names } = store
    await expect(fixture.ship(outdated)).rejects.toMatchObject(FENCED)
    expect(store.names).toEqual(names)
    await shipEach(wal, shipper, 1)
    await expectSameLog(await fixture.restored(), wal)
  })

  it('takes over from a shipper that uploads once per three requests of the new owner', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const connection = fixture.connect()
    let requests = 0
    let upload = Promise.resolve()
    connection.before = () => {
      if (++requests % 3 === 0 && requests < 300) upload = upload.then(() => shipEach(wal, shipper, 1)).catch(() => {})
      return upload
    }
    const promoted = await fixture.promoted(connection)
    expect(requests).toBeLessThan(300)
    expect(shipper.failure).toMatchObject(FENCED)
    expect(promoted.lastIndex).toBeGreaterThanOrEqual(shipper.shippedIndex)
  })

  it('fails a takeover that loses every race, and leaves the owner shipping', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const connection = fixture.connect()
    connection.before = ({ kind }) => kind === 'put' && wal.lastIndex < 300 && shipEach(wal, shipper, 1)
    await expect(fixture.promoted(connection)).rejects.toMatchObject({ code: 'WAL_TIMEOUT' })
    connection.before = undefined
    await shipEach(wal, shipper, 1)
    await expectSameLog(await fixture.promoted(connection), wal)
  })

  it('rejects another log, even with takeOver', async () => {
    const { fixture } = await shippedLog()
    await expect(fixture.ship(await fixture.open(), { takeOver: true })).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
  })

  it.each(['ignored', 'not atomic'])('rejects a store whose write condition is %s', async flaw => {
    const fixture = new ArchiveFixture()
    const { store } = fixture
    store.isExclusive = false
    store.putIfAbsent = async (name, bytes) => {
      if (flaw === 'not atomic' && store.objects.has(name)) return 'exists'
      await setImmediate()
      store.objects.set(name, Buffer.from(bytes))
      return 'created'
    }
    await expect(fixture.ship(await fixture.open())).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
    expect(store.objects.size).toBe(0)
  })
})
