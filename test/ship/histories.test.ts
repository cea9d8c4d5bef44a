import { describe, expect, it } from 'vitest'
import type { WalOptions } from '../../src/core/types.js'
import { objectName } from '../../src/ship/names.js'
import { restoreWal } from '../../src/ship/restore.js'
import { verifyArchive } from '../../src/ship/verify-archive.js'
import { systemClock } from '../../src/util/clock.js'
import { openBytes } from '../helpers/open-log.js'
import { MemoryStore } from './memory-store.js'
import { entriesOf, expectSame, fill, scene } from './scene.js'

/** Fits into an object of 64 KiB by itself, and not with anything else. */
const LARGE = 'x'.repeat(65_200)

describe('an archive of a log whose history was cut', () => {
  const at = scene()

  it('gives back by index what the log has under it, and not what it had', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    await fill(wal, 30)
    await shipper.flush()
    await wal.truncateAfter(20)
    await wal.appendBatch(Array.from({ length: 15 }, (_, i) => `anew ${i}`))
    await shipper.flush()
    for (const index of [19, 20, 21, 27, 35]) {
      const restored = await at.restored(store, { index })
      expect(await entriesOf(restored)).toEqual((await entriesOf(wal)).slice(0, index))
    }
  })

  it.each([1, 2])('gives back by time what was cut inside of a batch, cut %i times', async cuts => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    const past: { time: number; entries: unknown }[] = []
    await wal.appendBatch(Array.from({ length: 20 }, (_, i) => `first ${i}`))
    for (let cut = 0; cut <= cuts; cut++) {
      await shipper.flush()
      await later()
      past.push({ time: Date.now(), entries: await entriesOf(wal) })
      await later()
      await wal.truncateAfter(15 - cut)
    }
    await fill(wal, 3)
    await shipper.flush()
    for (const { time, entries } of past)
      expect(await entriesOf(await at.restored(store, { at: time }))).toEqual(entries)
  })

  it('is salvaged within the history of the moment asked for', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    for (let part = 0; part < 3; part++) {
      await fill(wal, 3)
      await shipper.flush()
    }
    const newest = store.names.at(-1)!
    const before = { time: Date.now(), entries: await entriesOf(wal) }
    await later()
    await wal.truncateAfter(5)
    await wal.append('anew')
    await shipper.flush()
    store.objects.delete(newest)
    const salvaged = await at.restored(store, { at: before.time, salvage: true })
    expect(await entriesOf(salvaged)).toEqual(before.entries.slice(0, 6))
  })

  it('gives back by time what was written since a clock was set back', async () => {
    let aheadMs = 3_600_000
    const clock = { ...systemClock, now: () => Date.now() + aheadMs }
    const wal = await openBytes(`${at.directory()}/log`, { clock })
    const store = new MemoryStore()
    await fill(wal, 5)
    await wal.rotate()
    aheadMs = 0
    await fill(wal, 5)
    await wal.rotate()
    await fill(wal, 5)
    await (await at.ship(wal, store)).flush()
    await expectSame(wal, await at.restored(store, { at: Date.now() + 7_200_000 }))
    await wal.close()
  })

  it('takes on a log that was restored to an earlier moment, and keeps the one that it parted from', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const old = await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    await wal.append(LARGE)
    for (let i = 0; i < 4; i++) {
      await fill(wal, 5)
      await old.flush()
    }
    await wal.truncateAfter(15)
    await wal.truncateAfter(12)
    await old.flush()
    await later()
    const before = { time: Date.now(), entries: await entriesOf(wal) }
    await later()
    const copy = await at.restored(store, { index: 1 })
    await fill(copy, 3)
    const shipper = await at.ship(copy, store, { objectMaxBytes: 64 << 10 })
    await copy.rotate()
    await shipper.flush()
    await expectSame(copy, await at.restored(store))
    expect(await entriesOf(await at.restored(store, { at: before.time }))).toEqual(before.entries)
    await fill(wal, 1)
    await expect(old.flush()).rejects.toMatchObject({ code: 'WAL_FENCED' })
  })

  it('tells segments of one number apart, of the history before and of the one behind a restore', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { intervalMs: 60_000 })
    for (let i = 0; i < 2; i++) {
      await fill(wal, 1)
      await wal.rotate()
    }
    for (let i = 0; i < 20; i++) await fill(wal, 1)
    await shipper.flush()
    await wal.truncateAfter(12)
    await shipper.flush()
    await later()
    const before = { time: Date.now(), entries: await entriesOf(wal) }
    await later()
    const copy = await at.restored(store, { index: 1 })
    await fill(copy, 30)
    await (await at.ship(copy, store)).flush()
    expect(await entriesOf(await at.restored(store, { at: before.time }))).toEqual(before.entries)
  })

  it('does not count as shipped what came in the place of shipped entries', async () => {
    const wal = await at.wal({ segmentMaxBytes: 64 << 10, retention: { maxSegments: 1 } })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { retentionGraceMs: 0 })
    await fill(wal, 50)
    await shipper.flush()
    store.before = () => {
      throw new Error('away')
    }
    await wal.truncateAfter(10)
    await fill(wal, 200, 1000)
    expect(shipper.shippedIndex).toBe(10)
    expect(await Promise.race([shipper.waitForShipped(40).then(() => 'shipped'), later(50)])).toBe('later')
    expect(wal.firstIndex).toBeLessThanOrEqual(11)
    store.before = () => undefined
    await shipper.waitForShipped(40)
    const there = (await entriesOf(wal)).filter(({ index }) => index <= 40)
    expect((await entriesOf(await at.restored(store, { index: 40 }))).slice(-there.length)).toEqual(there)
  })

  it('tells whoever waits for an index that was taken back that the shipper has ended', async () => {
    const wal = await at.wal()
    const shipper = await at.ship(wal, new MemoryStore())
    await fill(wal, 5)
    await shipper.flush()
    const cut = wal.truncateAfter(2)
    const waiting = shipper.waitForShipped(5).catch(error => error)
    await cut
    await shipper.close()
    expect(await waiting).toMatchObject({ code: 'WAL_CLOSED' })
  })

  it('goes on behind entries that were truncated before they were shipped, and says which', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { intervalMs: 60_000 })
    const gaps: unknown[] = []
    shipper.on('gap', gap => gaps.push(gap))
    await fill(wal, 5)
    await shipper.flush()
    await wal.rotate()
    await fill(wal, 5)
    await wal.rotate()
    await fill(wal, 5)
    await wal.truncateBefore(11)
    await shipper.flush()
    expect(gaps).toEqual([{ firstIndex: 6, lastIndex: 10 }])
    expect(shipper.status).toBe('shipping')
    await expectSame(wal, await at.restored(store))
  })
})

describe('an archive whose newest objects are damaged', () => {
  const at = scene()

  it('says what is lost of each, and salvages what was shipped before', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    for (let part = 0; part < 35; part++) {
      await fill(wal, 2)
      await shipper.flush()
    }
    const [third, second, newest] = store.names.slice(-3) as [string, string, string]
    for (const name of [third, newest]) store.objects.get(name)![300]! ^= 1
    store.objects.delete(second)
    const { findings, lastIndex } = await verifyArchive(store)
    expect(lastIndex).toBe(64)
    expect(findings).toMatchObject([
      { object: third, kind: 'corrupt', firstIndex: 65, lastIndex: 66 },
      { object: newest, kind: 'corrupt', firstIndex: 67, lastIndex: 70 },
    ])
    const report = await restoreWal(store, `${at.directory()}/salvaged`, { salvage: true })
    expect(report).toMatchObject({ lastIndex: 64, lostRanges: [{ firstIndex: 65, lastIndex: 70, count: 6 }] })
  })
})

describe('an object that was copied to where another one belongs', () => {
  const at = scene()

  it.each(['of the same log', 'of another log'])('is damage, %s', async which => {
    const store = new MemoryStore()
    const wal = await at.wal()
    const shipper = await at.ship(wal, store)
    await fill(wal, 3)
    await shipper.close()
    const other = new MemoryStore()
    const stranger = await at.wal()
    await fill(stranger, 5)
    await (await at.ship(stranger, other)).close()
    const from = which === 'of the same log' ? store : other
    const next = objectName(store.names.length + 1)
    store.objects.set(next, from.objects.get(from.names.at(-1)!)!)
    expect((await verifyArchive(store)).findings).toMatchObject([{ object: next, kind: 'corrupt' }])
    await expect(at.restored(store)).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: next })
    await expect(at.ship(wal, store)).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: next })
    await expectSame(wal, await at.restored(store, { salvage: true }))
  })
})

describe('what is shipped', () => {
  const at = scene()

  it('has the header of a new segment whole, also where the segment before leaves less room in the object', async () => {
    const wal = await at.wal()
    await wal.append(Buffer.alloc(58_000))
    await wal.rotate()
    const store = new MemoryStore()
    await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true })
    await expectSame(wal, await at.restored(store))
  })

  it.each(['binary', 'ndjson'] as const)('comes to an end behind a commit that fills an object, %s', async format => {
    const wal = await at.wal({ format } as WalOptions)
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    await fill(wal, 3)
    await shipper.flush()
    await wal.append(LARGE)
    await fill(wal, 3)
    await wal.append(LARGE)
    await wal.rotate()
    await fill(wal, 3)
    store.before = () => {
      if (store.count('put') > 40) throw Object.assign(new Error('it never ends'), { name: 'AbortError' })
    }
    await shipper.flush()
    expect(store.count('put')).toBeLessThan(15)
    await expectSame(wal, await at.restored(store))
  })

  it('may have epochs that begin anywhere in a long segment of lines', async () => {
    const path = `${at.directory()}/log`
    const store = new MemoryStore()
    for (let i = 0; i < 9; i++) {
      const wal = await at.wal({ format: 'ndjson' }, path)
      await wal.append('x'.repeat(50_000 + i))
      await wal.close()
    }
    const wal = await at.wal({ format: 'ndjson' }, path)
    await (await at.ship(wal, store)).flush()
    await expectSame(wal, await at.restored(store))
  })
})

function later(delayMs = 5): Promise<'later'> {
  return new Promise(resolve => setTimeout(() => resolve('later'), delayMs))
}
