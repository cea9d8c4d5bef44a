import { describe, expect, it } from 'vitest'
import { Archive, objectName } from '../../../src/extensions/ship/archive/archive.js'
import { pruneArchive, restoreWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import type { Progress } from '../../../src/index.js'
import {
  ArchiveFixture,
  DAY_MS,
  everyChange,
  expectSameLog,
  fill,
  readAll,
  shipEach,
  shippedLog,
} from '../../helpers/ship/fixture.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'

describe('a restore by index after a later deletion', () => {
  /** Ships ten documents, replaces six of them, and truncates their old entries. */
  async function replaceDocuments() {
    const shipped = await shippedLog()
    const { wal, shipper } = shipped
    for (const length of [10, 6]) {
      await wal.appendEntries(Array.from({ length }, (_, i) => ({ key: `doc-${i}`, data: 'x', deletes: 'earlier' })))
      await shipper.flush()
    }
    await wal.truncateBefore(7, { keepHeld: false })
    await shipper.flush()
    return shipped
  }
  const REPLACED = [{ firstIndex: 1, lastIndex: 6, count: 6 }]

  it('lists the truncated entries if it ends before their replacements', async () => {
    const { fixture } = await replaceDocuments()
    expect(await fixture.restore({ index: 10 })).toMatchObject({ firstIndex: 7, lastIndex: 10, lostRanges: REPLACED })
    expect(await fixture.restore({ index: 15 })).toMatchObject({ lostRanges: REPLACED })
    expect(await fixture.restore({ index: 16 })).toMatchObject({ firstIndex: 7, lostRanges: [] })
    expect(await fixture.restore({ index: 5 })).toMatchObject({ firstIndex: 1, lostRanges: [] })
  })

  it('lists only the entries that the log still had at that index', async () => {
    const { fixture, wal, shipper } = await replaceDocuments()
    await shipEach(wal, shipper, 2)
    await wal.truncateBefore(9, { keepHeld: false })
    await shipper.flush()
    expect((await fixture.restore({ index: 17 })).lostRanges).toEqual([{ firstIndex: 7, lastIndex: 8, count: 2 }])
  })

  it('marks a salvage of a truncated log that has lost an object', async () => {
    const { fixture, shipper, store } = await replaceDocuments()
    await shipper.close()
    expect(await fixture.restore({ salvage: true })).toMatchObject({ mayLackEntries: false })
    store.objects.delete(objectName(3))
    expect(await fixture.restore({ salvage: true })).toMatchObject({ mayLackEntries: true })
  })

  it('makes no more requests for metadata if the index is older', async () => {
    const { fixture, wal, shipper, store } = await replaceDocuments()
    await shipEach(wal, shipper, 8)
    await shipper.close()
    const countReads = async (index: number) => {
      const before = store.counts.get
      const { objects } = await restoreWal(store, `/at-${index}`, { index, fileSystem: fixture.fs })
      return store.counts.get - before - objects
    }
    expect(await countReads(17)).toBe(await countReads(23))
  })

  it('does not mark an erasure that was shipped before the index, and never lists erased entries', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open()
    await wal.append('address', { key: 'ada' })
    await wal.append('order')
    await wal.deleteKey('ada', 'gone')
    await wal.compact()
    const shipper = await fixture.ship(wal)
    await shipper.flush()
    await shipEach(wal, shipper, 2)

    expect(await fixture.restore({ index: 2 })).toMatchObject({ mayLackEntries: true, lostRanges: [] })
    for (const options of [{ index: 3 }, { index: 4 }, { salvage: true }])
      expect(await fixture.restore(options)).toMatchObject({ mayLackEntries: false, lostRanges: [] })
  })

  it('lists them after a failover', async () => {
    const { fixture, shipper } = await replaceDocuments()
    await shipper.close()
    const promoted = await fixture.promoted()
    await shipEach(promoted, await fixture.ship(promoted), 1)
    expect((await fixture.restore({ index: 10 })).lostRanges).toEqual(REPLACED)
  })

  it('lists nothing after retention, and needs no object of the deleted entries', async () => {
    const { fixture, wal, shipper, store } = await shippedLog(
      { retention: { maxSegments: 4 } },
      { retentionGraceMs: 0 },
    )
    for (let i = 0; i < 6; i++) {
      await wal.append(`event ${i + 1}`)
      await shipper.flush()
      await wal.rotate()
    }
    await shipper.close()
    store.objects.delete(objectName(3))
    expect(await fixture.restore({ index: 5 })).toMatchObject({ firstIndex: 4, lastIndex: 5, lostRanges: [] })
    expect(await fixture.restore({ index: 5 })).toMatchObject({ mayLackEntries: true })
  })
})

describe('restoreWal', () => {
  it.each(['binary', 'ndjson'] as const)('restores to any index of the current history (%s)', async format => {
    const { fixture, wal, shipper } = await shippedLog({ format })
    await fill(wal, 6)
    await shipper.flush()
    await wal.truncateAfter(3)
    await shipEach(wal, shipper, 2)
    await wal.rotate()
    await shipEach(wal, shipper, 2)
    const entries = await readAll(wal)
    await wal.truncateBefore(6, { keepHeld: false })
    await shipper.flush()
    for (let index = 0; index <= 7; index++) {
      const restored = await fixture.restored({ index })
      expect(await readAll(restored)).toEqual(entries.slice(index < 6 ? 0 : 5, index))
      expect(await restored.append('next')).toBe(index + 1)
      expect((await restored.verify()).findings).toEqual([])
    }
    await expect(fixture.restore({ index: 8 })).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
  })

  it.each(['binary', 'ndjson'] as const)(
    'preserves entry ids, key versions and producers, as does a promotion (%s)',
    async format => {
      const fixture = new ArchiveFixture()
      const first = await fixture.open({ format })
      await first.append('a', { key: 'k', producer: { id: 'trimmed', sequence: 7 } })
      await first.rotate()
      await first.append('b', { key: 'k' })
      await first.truncateBefore(2, { keepHeld: false })
      await first.close()
      const wal = await fixture.open({ directory: first.directory })
      const shipper = await fixture.ship(wal)
      await wal.append('c', { key: 'k', producer: { id: 'live', sequence: 3 } })
      const at = await fixture.timestamp()
      await wal.append('d', { key: 'k', producer: { id: 'live', sequence: 4 } })
      await shipper.flush()
      expect(await fixture.fs.list((await fixture.restore()).directory)).not.toContain('lock')
      for (const [copy, lastIndex] of [
        [await fixture.restored(), 4],
        [await fixture.restored({ at }), 3],
        [await fixture.restored({ index: 3 }), 3],
        [await fixture.promoted(), 4],
      ] as const) {
        expect([await copy.lastSequence('trimmed'), await copy.lastSequence('live')]).toEqual([7n, BigInt(lastIndex)])
        await copy.append('next', { key: 'k', expectedVersion: lastIndex })
        const isSame = async (index: number) => (await copy.entryId(index)) === (await wal.entryId(index))
        expect(await Promise.all([2, 3, 4].map(isSame))).toEqual([true, true, lastIndex === 4])
      }
    },
  )

  it('restores to a deleted index on either side of entries that were never shipped', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    for (let segment = 0; segment < 3; segment++) {
      await fill(wal, 3)
      await wal.rotate()
      if (segment !== 1) await shipper.flush()
      await wal.truncateBefore(wal.lastIndex + 1, { keepHeld: false })
    }
    await shipper.flush()
    expect(await fixture.restore({ index: 2 })).toMatchObject({ firstIndex: 1, lastIndex: 2 })
    expect(await fixture.restore({ index: 8 })).toMatchObject({ firstIndex: 7, lastIndex: 8 })
    await expect(fixture.restore({ index: 5 })).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it('restores checkpoints, and fails consumers that are past the restored end', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await fill(wal, 25)
    await wal.consumer('views').checkpoint(20)
    await shipper.flush()
    const resume = async (index?: number) =>
      (await fixture.restored({ index })).consumer('views').chunks()[Symbol.asyncIterator]().next()
    expect((await resume()).value).toMatchObject({ firstIndex: 21 })
    await expect(resume(15)).rejects.toMatchObject({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex: 16 })
    await wal.truncateAfter(5)
    await shipper.flush()
    await expect(resume()).rejects.toMatchObject({ lost: 'after', firstIndex: 6, lastIndex: 20 })
  })

  it('reports progress, and leaves nothing if it is rejected or canceled', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 10)
    const cancel = new AbortController()
    await expect(fixture.restore({ signal: cancel.signal, onProgress: () => cancel.abort('stop') })).rejects.toBe(
      'stop',
    )
    await expect(restoreWal(store, wal.directory, { fileSystem: fixture.fs })).rejects.toMatchObject({ code: 'WAL_IO' })
    await expect(fixture.restore({}, new MemoryStore())).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
    await expect(fixture.restore({ at: 1, index: 1 })).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    for (const name of await fixture.fs.list('/'))
      if (`/${name}` !== wal.directory) expect(await fixture.fs.list(`/${name}`)).toEqual([])
    const progress: Progress[] = []
    const { bytes } = await fixture.restore({ onProgress: update => progress.push(update) })
    expect(progress.at(-1)).toEqual({ done: bytes, total: bytes, unit: 'bytes' })
  })

  it.each(['compaction', 'pruning'])('restores and verifies while %s deletes the objects being read', async cause => {
    const { fixture, wal, shipper, store } = await shippedLog()
    const interrupted = async (request: number) => {
      await shipEach(wal, shipper, 3)
      const reader = fixture.connect()
      reader.before = async () => {
        if (--request !== 0) return
        if (cause === 'compaction') return shipEach(wal, shipper, 32)
        await wal.reset(wal.lastIndex + 1)
        await shipEach(wal, shipper, 2)
        await pruneArchive(store, { maxAgeMs: 1 })
      }
      return reader
    }
    for (const request of [2, 3, 4, 6, 9, 12, 30]) {
      const reader = await interrupted(request)
      const { lastIndex } = wal
      const report = await fixture.restore({ concurrency: 1, salvage: request % 2 === 0 }, reader)
      expect(report.lostRanges).toEqual([])
      expect(report.lastIndex).toBeGreaterThanOrEqual(lastIndex)
      expect((await verifyArchive(await interrupted(request), { concurrency: 1 })).findings).toEqual([])
    }
  })

  it('finds recent objects that the listing omits', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 32)
    const recent = [...store.objects.keys()].slice(-6)
    expect(recent).toContain(objectName(1, 16))
    const stale = fixture.connect()
    stale.list = async prefix => (await store.list(prefix)).filter(({ name }) => !recent.includes(name))
    await expectSameLog(await fixture.restored({}, stale), wal)
  })

  it('handles a listing of 150,000 objects', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 1)
    const large = fixture.connect()
    large.list = prefix => store.list(prefix).then(objects => objects.flatMap(object => Array(50_000).fill(object)))
    await expectSameLog(await fixture.restored({}, large), wal)
    expect((await fixture.ship(wal, {}, large)).shippedIndex).toBe(1)
  })
})

describe('point-in-time restore', () => {
  it('restores every past state across truncation, reset and compaction', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const states = []
    for (const change of everyChange(wal)) {
      await change()
      await shipper.flush()
      await expectSameLog(await fixture.restored(), wal)
      states.push({ at: await fixture.timestamp(), entries: await readAll(wal) })
    }
    await shipEach(wal, shipper, 30)
    for (const { at, entries } of states) expect(await readAll(await fixture.restored({ at }))).toEqual(entries)
  })

  it('uses commit times within an interval and ignores entry timestamps', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const whileEmpty = await fixture.timestamp()
    const committedAt = fixture.clock.now()
    await wal.append('future', { timestamp: Date.now() + DAY_MS })
    const at = await fixture.timestamp()
    await wal.appendEntries([
      { data: 'debit', timestamp: at - 1 },
      { data: 'credit', timestamp: at + 1 },
    ])
    await shipper.flush()
    expect(await fixture.restore({ at: whileEmpty })).toMatchObject({ lastIndex: 0 })
    expect(await fixture.restore({ at })).toMatchObject({ lastIndex: 1, at: committedAt })
    expect(await fixture.restore({ at: at + 100 })).toMatchObject({ lastIndex: 3 })
  })

  it('never returns entries that replaced those of the requested time', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await fill(wal, 2)
    await fixture.timestamp()
    await fill(wal, 2)
    const at = await fixture.timestamp()
    await wal.truncateAfter(2)
    await fill(wal, 5)
    await shipper.flush()
    expect(await fixture.restore({ at })).toMatchObject({ lastIndex: 2 })
  })

  it('fails instead of returning an empty log for a time when no shipper ran', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipper.close()
    await fill(wal, 1)
    const at = await fixture.timestamp()
    await fixture.ship(wal)
    await expect(fixture.restore({ at })).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
  })

  it('fails instead of returning an empty log for entries that were truncated before shipping', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const emptyAt = await fixture.timestamp()
    await fill(wal, 3)
    const at = await fixture.timestamp()
    await wal.truncateAfter(0)
    await shipper.flush()
    await expect(fixture.restore({ at })).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
    expect(await fixture.restore({ at: emptyAt })).toMatchObject({ lastIndex: 0 })
  })

  it('fails instead of returning an empty log for entries appended and truncated while no shipper ran', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipper.close()
    await fill(wal, 3)
    const at = await fixture.timestamp()
    await wal.truncateAfter(0)
    await fixture.ship(wal)
    await expect(fixture.restore({ at })).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
  })

  it('advances a checkpoint past entries that were consumed and deleted between two uploads', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await fill(wal, 10)
    const fast = wal.consumer('fast')
    await fast.checkpoint(2)
    await wal.consumer('overrun').checkpoint(2)
    await shipper.flush()
    await fast.checkpoint(5)
    await wal.truncateBefore(6, { keepHeld: false })
    const at = await fixture.timestamp()
    await fast.checkpoint(9)
    await shipper.flush()
    const restored = await fixture.restored({ at })
    expect(restored.firstIndex).toBe(6)
    expect(restored.consumers()).toMatchObject([{ checkpointIndex: 5 }, { checkpointIndex: 2 }])
  })

  it('keeps times non-decreasing when the clock is set back across a restart', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const at = fixture.clock.now()
    await shipper.close()
    fixture.clock.set(-5000)
    await shipEach(wal, await fixture.ship(wal), 2)
    expect(await fixture.restore({ at })).toMatchObject({ at, lastIndex: 2 })
  })
})

describe('a corrupt archive', () => {
  /** Three segments of three entries. Entry n is in object n + 2. */
  async function nineEntries() {
    const log = await shippedLog()
    for (let i = 0; i < 3; i++) await log.wal.rotate().then(() => shipEach(log.wal, log.shipper, 3))
    return log
  }

  it.each(['missing', 'corrupt'])('names the entries lost with each %s object and salvages the rest', async kind => {
    const { fixture, wal, store } = await nineEntries()
    const entries = await readAll(wal)
    for (let firstIndex = 1; firstIndex <= (kind === 'missing' ? 8 : 9); firstIndex++) {
      const object = objectName(firstIndex + 2)
      const copy = new MemoryStore(new Map(store.objects))
      if (kind === 'missing') copy.objects.delete(object)
      else copy.objects.set(object, Buffer.concat([store.objects.get(object)!.subarray(0, -1), Buffer.from('!')]))
      // Entries 4 and 7 share an object with their segment's header.
      const lost = { firstIndex, lastIndex: firstIndex === 4 || firstIndex === 7 ? firstIndex + 2 : firstIndex }
      expect((await verifyArchive(copy, { full: true })).findings).toMatchObject([{ kind, object, ...lost }])
      await expect(fixture.restore({}, copy)).rejects.toMatchObject({ code: 'WAL_CORRUPT', kind, ...lost })
      const { directory, lostRanges } = await fixture.restore({ salvage: true }, copy)
      expect(lostRanges).toMatchObject([lost])
      const kept = entries.filter(({ index }) => index < lost.firstIndex || index > lost.lastIndex)
      expect(await readAll(await fixture.open({ directory }))).toMatchObject(
        kept.map(({ index, data }) => ({ index, data })),
      )
      expect(await fixture.restore({ index: firstIndex - 1 }, copy)).toMatchObject({ lastIndex: firstIndex - 1 })
    }
  })

  it('salvages around a lost segment, and the result can be shipped and restored', async () => {
    const { fixture, wal, shipper, store } = await nineEntries()
    await wal.truncateBefore(2, { keepHeld: false })
    await wal.consumer('mailer').checkpoint(7)
    await shipper.flush()
    for (const sequence of [6, 7, 8]) store.objects.delete(objectName(sequence))
    const salvaged = await fixture.restored({ salvage: true, index: 8 })
    expect((await readAll(salvaged)).map(({ index }) => index)).toEqual([2, 3, 7, 8])
    expect(salvaged.consumers()).toMatchObject([{ name: 'mailer', checkpointIndex: 7 }])
    const second = new MemoryStore()
    await fixture.ship(salvaged, {}, second)
    await expectSameLog(await fixture.restored({}, second), salvaged)
    await expect(fixture.restore({ index: 5 }, second)).rejects.toMatchObject({ code: 'WAL_INDEX_OUT_OF_RANGE' })
  })

  it('detects an object stored under the wrong name', async () => {
    const { fixture, wal, store } = await nineEntries()
    const segment = objectName(12)
    store.objects.set(segment, store.objects.get(objectName(11))!)
    await expect(fixture.restore()).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment })
    await expect(fixture.ship(wal)).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment })
    await expectSameLog(await fixture.restored({ salvage: true }), wal)
  })
})

it('restores what a concurrent run has finished beyond its checkpoint', async () => {
  const { fixture, wal, shipper } = await shippedLog()
  await wal.appendEntries(['down', 'up', 'down', 'up'].map(key => ({ key, data: 'hook' })))
  const sent: number[] = []
  const options = { concurrency: 4, retry: { minDelayMs: 3_600_000 } }
  const hooks = wal.consumer('hooks')
  void hooks.run(
    ([entry]) => (entry!.key === 'up' ? sent.push(entry!.index) : Promise.reject(new Error('503'))),
    options,
  )
  await expect.poll(() => sent).toEqual([2, 4])
  await hooks.stop()
  await shipEach(wal, shipper, 1)

  // Existing archives have the hint under this name.
  const archive = new Archive(fixture.store, { clock: fixture.clock })
  await archive.refresh()
  const { consumers } = await archive.newestPoint()
  expect(consumers).toMatchObject([['hooks', { ahead: { position: { index: 4 }, heads: [1] } }]])

  await using resumed = (await fixture.restored()).consumer('hooks')
  void resumed.run(([entry]) => sent.push(entry!.index), options)
  await resumed.waitForCaughtUp()
  expect(sent.toSorted()).toEqual([1, 2, 3, 4, 5])
})
