import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { inspectWal } from '../../src/admin/inspect.js'
import { objectName } from '../../src/ship/names.js'
import { restoreWal } from '../../src/ship/restore.js'
import { shipWal } from '../../src/ship/ship-wal.js'
import { StoreError } from '../../src/ship/store-error.js'
import { verifyArchive } from '../../src/ship/verify-archive.js'
import { MemoryStore } from './memory-store.js'
import { entriesOf, expectSame, fill, scene } from './scene.js'

const SMALL = { segmentMaxBytes: 16 << 10 }

describe('a request of which nobody knows what became', () => {
  const at = scene()

  it.each(['before', 'after'] as const)('is made again, its answer lost %s it was done', async moment => {
    const wal = await at.wal(SMALL)
    const store = new MemoryStore()
    let lost = 0
    store[moment] = ({ kind, name }) => {
      if (kind === 'put' && name.startsWith('objects/') && lost++ % 2 === 0) throw new Error('the connection was cut')
    }
    const shipper = await at.ship(wal, store)
    for (let i = 0; i < 5; i++) {
      await fill(wal, 100)
      await shipper.flush()
    }
    expect(shipper.stats().requests.retried).toBeGreaterThan(3)
    await expectSame(wal, await at.restored(store))
  })

  it('is made again behind 5xx and a full store, and the log goes on meanwhile', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    const errors = [new StoreError('unknown', '503'), new StoreError('full', '507')]
    store.before = ({ kind }) => {
      const error = kind === 'put' ? errors.shift() : undefined
      if (error !== undefined) throw error
    }
    const retried = once(shipper, 'retry')
    await fill(wal, 10)
    await retried
    expect(shipper.status).toBe('waiting')
    await fill(wal, 10)
    await shipper.waitForShipped(20)
    expect(shipper.status).toBe('shipping')
    await expectSame(wal, await at.restored(store))
  })

  it('ends with what the store refuses for good, and the log goes on', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    store.before = ({ kind }) => {
      if (kind === 'put') throw new StoreError('refused', 'The key is not known.')
    }
    const failed = once(shipper, 'fail')
    await fill(wal, 10)
    expect((await failed)[0].error).toMatchObject({ code: 'WAL_IO', cause: { kind: 'refused' } })
    await expect(shipper.flush()).rejects.toBe(shipper.failure)
    expect(await wal.append('on')).toBe(11)
  })

  it('is given up by close() after its time, and the next shipper goes on', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    store.before = () => {
      throw new Error('away')
    }
    await fill(wal, 10)
    await expect(shipper.close({ timeoutMs: 50 })).rejects.toMatchObject({ code: 'WAL_TIMEOUT' })
    store.before = () => undefined
    await (await at.ship(wal, store)).flush()
    await expectSame(wal, await at.restored(store))
  })
})

describe('another writer', () => {
  const at = scene()

  it('of the same archive ends the one that comes second to a name', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const first = await at.ship(wal, store, { intervalMs: 100_000 })
    const second = await at.ship(wal, store, { intervalMs: 100_000 })
    await fill(wal, 10)
    await first.flush()
    await fill(wal, 10)
    await second.flush()
    await fill(wal, 10)
    const outcomes = await Promise.allSettled([first.flush(), second.flush()])
    const refused = outcomes.flatMap(outcome => (outcome.status === 'rejected' ? [outcome.reason] : []))
    expect(refused).toEqual([expect.objectContaining({ code: 'WAL_FENCED' })])
    await expectSame(wal, await at.restored(store))
  })

  it('of a copy that has gone on ends the old one, which cannot come back', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const old = await at.ship(wal, store)
    await fill(wal, 10)
    await old.flush()
    const copy = await at.restored(store)
    await fill(copy, 5)
    await (await at.ship(copy, store)).flush()
    await fill(wal, 5)
    await expect(old.flush()).rejects.toMatchObject({ code: 'WAL_FENCED' })
    await expect(shipWal(wal, store)).rejects.toMatchObject({ code: 'WAL_FENCED' })
    await expectSame(copy, await at.restored(store))
  })

  it('of another log is refused', async () => {
    const store = new MemoryStore()
    await at.ship(await at.wal(), store)
    await expect(shipWal(await at.wal(), store)).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
  })

  it('could not be kept out by a store that lets two win: no archive is made', async () => {
    const never = new MemoryStore()
    Object.assign(never, { isExclusive: false })
    await expect(shipWal(await at.wal(), never)).rejects.toMatchObject({
      code: 'WAL_UNSUPPORTED',
      message: expect.stringContaining('a second object was stored under a name that had one'),
    })
    expect(never.objects.size).toBe(0)
    const racing = racy()
    await expect(shipWal(await at.wal(), racing)).rejects.toMatchObject({
      message: expect.stringContaining('8 writers at once'),
    })
    expect(racing.objects.has('archive')).toBe(false)
  })
})

/** Keeps writers apart that come one after the other only, as some servers do. */
function racy(): MemoryStore {
  const store = new MemoryStore()
  const there = new Set<string>()
  const putIfAbsent = async (name: string, bytes: Uint8Array) => {
    const taken = there.has(name)
    await new Promise(resolve => setTimeout(resolve, 2))
    there.add(name)
    if (taken) return 'exists' as const
    store.objects.set(name, bytes)
    return 'created' as const
  }
  return Object.assign(store, { isExclusive: undefined, putIfAbsent }) as never
}

describe('what happens to the log while it is shipped', () => {
  const at = scene()

  it('truncation at both ends, reset and rotation are in the archive, and so is what they took back', async () => {
    const wal = await at.wal(SMALL)
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    const steps = [
      () => fill(wal, 300),
      () => wal.truncateBefore(150),
      () => wal.truncateAfter(220),
      () => fill(wal, 50),
      () => wal.rotate(),
      () => wal.reset(1000),
      () => fill(wal, 20),
      () => wal.truncateAfter(999),
      () => fill(wal, 3),
    ]
    const past: { time: number; entries: unknown }[] = []
    for (const step of steps) {
      await step()
      await shipper.flush()
      await expectSame(wal, await at.restored(store))
      await new Promise(resolve => setTimeout(resolve, 5))
      past.push({ time: Date.now(), entries: await entriesOf(wal) })
      await new Promise(resolve => setTimeout(resolve, 5))
    }
    for (const { time, entries } of past)
      expect(await entriesOf(await at.restored(store, { at: time }))).toEqual(entries)
  })

  it('retention waits for it, whatever consumers are waited for', async () => {
    const wal = await at.wal({ ...SMALL, retention: { maxSegments: 2, holdForConsumers: false } })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { retentionGraceMs: 0 })
    store.before = () => {
      throw new Error('away')
    }
    await fill(wal, 1000)
    expect(wal.firstIndex).toBe(1)
    store.before = () => undefined
    await shipper.flush()
    await fill(wal, 200)
    await shipper.flush()
    // Until there is nothing left to remove: what goes between a flush and the comparison would make the two differ.
    await expect.poll(() => wal.segments().length, { timeout: 15_000 }).toBe(2)
    expect(wal.firstIndex).toBeGreaterThan(1)
    await shipper.flush()
    await expectSame(wal, await at.restored(store))
    expect((await at.restored(store, { index: 100 })).lastIndex).toBe(100)
  })

  it('retention waits for it from the call on, while its key is being fetched', async () => {
    const path = join(at.directory(), 'log')
    const before = await at.wal(SMALL, path)
    await fill(before, 1000)
    await before.close()
    const wal = await at.wal({ ...SMALL, retention: { maxSegments: 1 } }, path)
    const key = async () => {
      await new Promise(resolve => setTimeout(resolve, 100))
      return Buffer.alloc(32, 1)
    }
    const store = new MemoryStore()
    await at.ship(wal, store, { encryption: { keyId: 'a', key } })
    expect((await at.restored(store, { key })).firstIndex).toBe(1)
  })

  it('is held back as long as it may, then the shipper ends and the log goes on', async () => {
    const wal = await at.wal({ ...SMALL, retention: { maxSegments: 1 } })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { maxHeldBytes: 40_000 })
    store.before = () => {
      throw new Error('away')
    }
    const held = once(shipper, 'held')
    const failed = once(shipper, 'fail')
    for (let i = 0; i < 40 && shipper.failure === undefined; i++) await fill(wal, 50)
    expect((await held)[0]).toMatchObject({ maxHeldBytes: 40_000 })
    expect((await failed)[0].error).toMatchObject({ code: 'WAL_TRUNCATED', lost: 'before' })
    await expect.poll(() => wal.firstIndex, { timeout: 15_000 }).toBeGreaterThan(1)
    store.before = () => undefined
    const gaps: unknown[] = []
    const next = await at.ship(wal, store)
    next.on('gap', gap => gaps.push(gap))
    await next.flush()
    await expectSame(wal, await at.restored(store))
  })

  it('an archive function of retention waits for what is shipped', async () => {
    const wal = await at.wal(SMALL)
    const store = new MemoryStore()
    await fill(wal, 300)
    const shipper = await at.ship(wal, store)
    await shipper.archive(wal.segments()[0]!)
    expect(shipper.shippedIndex).toBeGreaterThanOrEqual(wal.segments()[0]!.lastIndex)
  })

  it('ships the rest when the log is closed', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { intervalMs: 100_000 })
    await fill(wal, 50)
    await wal.close()
    await once(shipper, 'close')
    expect((await at.restored(store)).lastIndex).toBe(50)
  })

  it('goes on where it was, after any stop', async () => {
    const store = new MemoryStore()
    const path = join(at.directory(), 'log')
    for (let run = 1; run <= 6; run++) {
      const wal = await at.wal(SMALL, path)
      const shipper = await at.ship(wal, store)
      await fill(wal, 40)
      if (run % 2 === 0) await shipper.flush()
      await shipper.close()
      await fill(wal, 10)
      await wal.close()
    }
    const wal = await at.wal(SMALL, path)
    await (await at.ship(wal, store)).flush()
    await expectSame(wal, await at.restored(store))
  })
})

describe('the archive', () => {
  const at = scene()

  it('is left alone while nothing is new, and gets one object an interval', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { intervalMs: 10 })
    await fill(wal, 10)
    await shipper.flush()
    const before = store.calls.length
    await new Promise(resolve => setTimeout(resolve, 100))
    expect(store.calls.length).toBe(before)
    const slow = await at.ship(await at.wal(), new MemoryStore(), { intervalMs: 200 })
    expect(slow.stats().requests).toMatchObject({ list: 1 })
  })

  it('gets one object for what there is, also while the log goes on being written', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { intervalMs: 100_000 })
    await fill(wal, 10)
    const before = store.count('put')
    // Whenever an object is stored there is something new already.
    store.before = async ({ kind }) => {
      if (kind === 'put' && store.count('put') < before + 50) await fill(wal, 1)
    }
    await shipper.flush()
    expect(store.count('put')).toBe(before + 1)
    store.before = () => undefined
    await shipper.flush()
    expect(store.count('put')).toBe(before + 2)
    await expectSame(wal, await at.restored(store))
  })

  it('makes few objects of many, deletes what it has no use for, and never lists', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { intervalMs: 100_000 })
    for (let i = 0; i < 150; i++) {
      await wal.append(`entry ${i}`)
      await shipper.flush()
    }
    expect(store.count('list')).toBe(1)
    expect(store.names.length).toBeLessThan(80)
    expect(store.count('put')).toBeLessThan(160)
    await wal.rotate()
    await shipper.flush()
    for (let i = 0; i < 20; i++) {
      await wal.append('more')
      await shipper.flush()
    }
    expect(store.names.length).toBeLessThan(25)
    await expectSame(wal, await at.restored(store))
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true, firstIndex: 1, lastIndex: 170 })
  })

  it('has the consumers, and tells them what is lost where the log ends earlier', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    await fill(wal, 20)
    const consumer = wal.consumer('views')
    const read = consumer.chunks()[Symbol.asyncIterator]()
    await read.next()
    await consumer.checkpoint()
    await shipper.flush()
    await fill(wal, 5)
    await shipper.flush()
    const restored = await at.restored(store)
    const position = restored.consumer('views')
    const next = await position.chunks()[Symbol.asyncIterator]().next()
    expect(next.value).toMatchObject({ firstIndex: 21 })
    const earlier = await at.restored(store, { index: 15 })
    await earlier.append('another')
    const reading = earlier.consumer('views').chunks()[Symbol.asyncIterator]()
    await expect(reading.next()).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after' })
  })

  it('has a consumer that has yet to be told of a truncation', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    await fill(wal, 20)
    await wal.consumer('views').checkpoint(20)
    await wal.truncateAfter(5)
    await at.ship(wal, store)
    const reading = (await at.restored(store)).consumer('views').chunks()[Symbol.asyncIterator]()
    await expect(reading.next()).rejects.toMatchObject({ lost: 'after', firstIndex: 6, lastIndex: 20 })
  })

  it.each(['none', 'brotli', 'auto'] as const)('is compressed (%s) and encrypted', async compression => {
    const wal = await at.wal(SMALL)
    const store = new MemoryStore()
    const key = randomBytes(32)
    const shipper = await at.ship(wal, store, { compression, encryption: { keyId: 'a', key: () => key } })
    await fill(wal, 300)
    await shipper.flush()
    for (const bytes of store.objects.values()) expect(Buffer.from(bytes).includes('xxxxxxxxxx')).toBe(false)
    await expectSame(wal, await at.restored(store, { key: async () => key }))
    await expect(at.restored(store)).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
    await expect(at.restored(store, { key: () => randomBytes(32) })).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
  })

  it('says what is lost of every object that is missing or flipped, and salvages the rest', async () => {
    const wal = await at.wal({ segmentMaxBytes: 128 << 10 })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    await fill(wal, 2000)
    await shipper.flush()
    const whole = await entriesOf(wal)
    const names = store.names
    for (const name of names.slice(0, -1)) {
      const bytes = store.objects.get(name)!
      for (const damage of ['missing', 'corrupt'] as const) {
        if (damage === 'missing') store.objects.delete(name)
        else
          store.objects.set(
            name,
            bytes.map((byte, i) => (i === bytes.length - 1 ? byte ^ 1 : byte)),
          )
        const finding = (await verifyArchive(store, { full: true })).findings[0]
        if (finding === undefined) continue
        expect(finding).toMatchObject({ kind: damage, object: name })
        const { firstIndex, lastIndex } = finding as { firstIndex: number; lastIndex: number }
        const directory = join(at.directory(), 'never')
        const refused = restoreWal(store, directory, {})
        await expect(refused).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind: damage, firstIndex, lastIndex })
        const salvaged = join(at.directory(), 'salvaged')
        const report = await restoreWal(store, salvaged, { salvage: true })
        expect(report.lostRanges).toEqual([{ firstIndex, lastIndex, count: lastIndex - firstIndex + 1 }])
        const kept = await at.wal({}, salvaged)
        const data = []
        for await (const entry of kept.replay({ skipGaps: true })) data.push(entry.data.toString())
        const expected = whole.filter(({ index }) => index < firstIndex || index > lastIndex).map(entry => entry.data)
        expect(data).toEqual(expected)
        await kept.close()
      }
      store.objects.set(name, bytes)
    }
  })

  it('keeps consumers, first index and the moment asked for when it is salvaged around a hole', async () => {
    const wal = await at.wal({ segmentMaxBytes: 4096 })
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    const objects = new Map<number, string>()
    shipper.on('ship', ({ object, firstIndex }) => objects.set(firstIndex, objectName(object)))
    for (let part = 0; part < 8; part++) {
      await wal.appendEntries(
        Array.from({ length: 100 }, (_, i) => ({ data: 'x'.repeat(600), timestamp: part * 100 + i + 1 })),
      )
      await shipper.flush()
    }
    await wal.truncateBefore(50)
    const consumer = wal.consumer('mailer')
    consumer.seek(421)
    await consumer.close()
    await shipper.flush()
    const hole = { firstIndex: 201, lastIndex: 300, count: 100 }
    store.objects.delete(objects.get(hole.firstIndex)!)
    for (const [moment, firstIndex, lastIndex] of [
      [{}, 50, 800],
      [{ index: 450 }, 50, 450],
      [{ at: 450 }, 1, 450], // Nothing had been removed by then.
    ] as const) {
      const directory = at.directory() // An empty one, as without damage.
      const report = await restoreWal(store, directory, { salvage: true, ...moment })
      expect(report).toMatchObject({ firstIndex, lastIndex, lostRanges: [hole] })
      const { consumers, ...log } = await inspectWal(directory)
      expect(log).toMatchObject({ firstIndex, lastIndex })
      expect(consumers).toMatchObject([{ name: 'mailer', checkpointIndex: 420 }])
    }
  })

  it('is restored into a new or an empty directory only', async () => {
    const wal = await at.wal()
    const store = new MemoryStore()
    await fill(wal, 3)
    await (await at.ship(wal, store)).flush()
    await expect(restoreWal(store, wal.directory)).rejects.toMatchObject({ code: 'WAL_IO' })
    const empty = at.directory()
    expect(await restoreWal(store, empty)).toMatchObject({ firstIndex: 1, lastIndex: 3, lostRanges: [] })
    await expect(restoreWal(store, join(at.directory(), 'x'), { index: 4 })).rejects.toMatchObject({
      code: 'WAL_INDEX_OUT_OF_RANGE',
    })
    await expect(restoreWal(new MemoryStore(), at.directory())).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
    await expect(verifyArchive(new MemoryStore())).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
    await expect(restoreWal(store, at.directory(), { index: 1, at: 1 })).rejects.toMatchObject({
      code: 'WAL_INVALID_OPTION',
    })
  })

  it('goes on from a log that was restored from it', async () => {
    const wal = await at.wal(SMALL)
    const store = new MemoryStore()
    const shipper = await at.ship(wal, store)
    await fill(wal, 100)
    await shipper.flush()
    await wal.close()
    const path = join(at.directory(), 'moved')
    await restoreWal(store, path)
    cpSync(path, join(at.directory(), 'spare'), { recursive: true })
    const moved = await at.wal(SMALL, path)
    await fill(moved, 200)
    await (await at.ship(moved, store)).flush()
    await expectSame(moved, await at.restored(store))
  })

  it.each(['ndjson', 'binary'] as const)(
    'takes logs of format %s, with batches, headers and transactions',
    async format => {
      const wal = await at.wal({ ...SMALL, format })
      const store = new MemoryStore()
      const shipper = await at.ship(wal, store)
      for (let i = 0; i < 20; i++) {
        await wal.appendBatch(['a', 'b', 'c'], { headers: { from: `batch ${i}` }, term: i })
        const transaction = wal.transaction()
        transaction.append(`t${i}`)
        await transaction.commit()
        await shipper.flush()
      }
      await expectSame(wal, await at.restored(store))
      const inside = await at.restored(store, { index: 42 })
      expect(await entriesOf(inside)).toEqual((await entriesOf(wal)).slice(0, 42))
      expect(await inside.append('on')).toBe(43)
    },
  )
})
