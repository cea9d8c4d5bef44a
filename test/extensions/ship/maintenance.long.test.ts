import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { objectName } from '../../../src/extensions/ship/archive/archive.js'
import { pruneArchive, type ShipOptions, StoreError, verifyArchive } from '../../../src/extensions/ship/index.js'
import { health } from '../../../src/index.js'
import { DAY_MS, expectSameLog, readAll, shipEach, shippedLog } from '../../helpers/ship/fixture.js'

/** One segment per day, of which the log keeps two. */
async function tenDays(options?: ShipOptions) {
  const log = await shippedLog({}, options)
  const { fixture, wal, shipper } = log
  const days = []
  for (let day = 0; day < 10; day++) {
    fixture.clock.advance(DAY_MS)
    await wal.rotate()
    await wal.truncateBefore(Math.max(1, wal.lastIndex - 1), { keepHeld: false })
    await shipEach(wal, shipper, 2)
    days.push({ at: await fixture.timestamp(), entries: await readAll(wal) })
  }
  return { ...log, days }
}

describe('pruning', () => {
  it('keeps every point in the window and names the window for older times', async () => {
    const { fixture, wal, store, days } = await tenDays({ retention: { maxAgeMs: 2.5 * DAY_MS } })
    for (const { at, entries } of days.slice(6)) expect(await readAll(await fixture.restored({ at }))).toEqual(entries)
    const report = await verifyArchive(store)
    expect(report).toMatchObject({ ok: true, expired: false, segments: 5 })
    await expect(fixture.restore({ at: days[5]!.at })).rejects.toMatchObject({
      code: 'WAL_TRUNCATED',
      message: expect.stringContaining(new Date(report.oldestAt).toISOString()),
    })
    await expect(fixture.restore({ index: 3 })).rejects.toMatchObject({ code: 'WAL_TRUNCATED', firstIndex: 11 })
    expect(health(wal).ok).toBe(true)
  })

  it('keeps the window after a forward clock step, and continues to prune', async () => {
    const { fixture, wal, shipper, days } = await tenDays({ retention: { maxAgeMs: 2.5 * DAY_MS } })
    const nextDay = async () => {
      fixture.clock.advance(DAY_MS)
      await wal.reset(wal.lastIndex + 1)
      await shipEach(wal, shipper, 2)
      return fixture.timestamp()
    }
    fixture.clock.set(100 * DAY_MS)
    const afterStep = await nextDay()
    for (const { at, entries } of days.slice(7)) expect(await readAll(await fixture.restored({ at }))).toEqual(entries)
    await expect(fixture.restore({ at: days[6]!.at })).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    for (let day = 0; day < 4; day++) await nextDay()
    await expect(fixture.restore({ at: afterStep })).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it('predicts its effect in a dry run, and keeps the newest state however old it is', async () => {
    const { fixture, wal, store } = await tenDays()
    const before = new Map(store.objects)
    const predicted = await pruneArchive(store, { maxAgeMs: 1, dryRun: true })
    expect(store.objects).toEqual(before)
    expect(await pruneArchive(store, { maxAgeMs: 1 })).toEqual({ ...predicted, dryRun: false, objects: 17 })
    expect(store.names).toHaveLength(before.size - predicted.objects)
    await expectSameLog(await fixture.restored(), wal)
  })
})

describe('compaction', () => {
  it('bounds the number of objects without listing', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    const { list } = store.counts
    await shipEach(wal, shipper, 275)
    expect(store.counts.list).toBe(list)
    expect(store.names.length).toBeLessThan(32)
    await expectSameLog(await fixture.restored(), wal)
  })

  it('keeps the sources if the compacted object is corrupt', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    store.after = ({ kind, name }) => kind === 'put' && name.includes('-') && store.objects.get(name)!.fill(1, 400)
    await shipEach(wal, shipper, 35)
    expect(await pruneArchive(store, { maxAgeMs: 1 })).toMatchObject({ objects: 0 })
    await expectSameLog(await fixture.restored(), wal)
  })

  it('continues shipping if deletion is denied, and cleans up later', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    store.before = ({ kind }) => kind === 'delete' && Promise.reject(new StoreError('retained', 'AccessDenied'))
    await Promise.all([once(shipper, 'retained'), shipEach(wal, shipper, 50)])
    expect(health(wal).ok).toBe(true)
    store.before = undefined
    fixture.clock.advance(DAY_MS)
    await shipper.close()
    expect(store.names.length).toBeLessThan(32)
    await expectSameLog(await fixture.restored(), wal)
  })
})

describe('objects deleted from the bucket', () => {
  it.each(['at startup', 'by the hourly audit'])('are uploaded again %s', async when => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 6)
    const at = await fixture.timestamp()
    store.objects.delete(objectName(4))
    fixture.clock.advance(DAY_MS)
    const current = when === 'at startup' ? await fixture.ship(wal) : shipper
    await shipEach(wal, current, 1)
    await current.flush()
    await expectSameLog(await fixture.restored(), wal)
    expect(await fixture.restore({ at })).toMatchObject({ lastIndex: 6 })
    expect(await verifyArchive(store)).toMatchObject({ ok: true })
    expect(health(wal).ok).toBe(true)
  })

  it('are reported by health() if the log no longer has them, until they are pruned', async () => {
    const { fixture, wal, shipper, store } = await tenDays()
    await shipper.close()
    for (const name of store.names.slice(0, 7)) store.objects.delete(name)
    await expectSameLog(await fixture.restored(), wal)
    expect(await verifyArchive(store)).toMatchObject({ ok: true, expired: true })
    const next = await fixture.ship(wal, { retention: { maxAgeMs: 20 * DAY_MS } })
    expect(health(wal).ok).toBe(false)
    await shipEach(wal, next, 1)
    fixture.clock.advance(20 * DAY_MS)
    await shipEach(wal, next, 1)
    expect(health(wal).ok).toBe(true)
  })
})
