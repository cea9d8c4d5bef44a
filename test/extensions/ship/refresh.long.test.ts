import { mkdirSync, readdirSync, renameSync, rmdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import {
  type ArchiveRetention,
  directoryStore,
  pruneArchive,
  StoreError,
  shipWal,
  verifyArchive,
} from '../../../src/extensions/ship/index.js'
import { writeFully } from '../../../src/file-system/transfer.js'
import { health } from '../../../src/index.js'
import { IS_WINDOWS } from '../../helpers/platform.js'
import {
  ArchiveFixture,
  DAY_MS,
  expectSameLog,
  fill,
  readAll,
  shipEach,
  shippedLog,
} from '../../helpers/ship/fixture.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const options = { retention: { refreshMs: DAY_MS }, objectMaxBytes: 64 << 10 }

/** Four segments, each of which fills most of an object. */
async function fourSegments() {
  const log = await shippedLog({}, options)
  for (let i = 0; i < 4; i++) {
    if (i > 0) await log.wal.rotate()
    await fill(log.wal, 2, 20_000)
  }
  await log.shipper.flush()
  return { ...log, logBytes: log.wal.segments().reduce((sum, { bytes }) => sum + bytes, 0) }
}

describe('retention.refreshMs', () => {
  it('uploads each segment once per period, however often the shipper restarts', async () => {
    const { fixture, wal, shipper, logBytes } = await fourSegments()
    await shipper.close()
    const uploaded: number[] = []
    for (let run = 0; run < 4; run++) {
      fixture.clock.advance(DAY_MS / 2)
      const next = await fixture.ship(wal, options)
      await next.close()
      uploaded.push(next.stats().segmentBytes)
    }
    expect(uploaded).toEqual([0, logBytes, 0, logBytes])
    await expectSameLog(await fixture.restored(), wal)
  })

  it('ships new entries before the refresh is complete', async () => {
    const { fixture, wal, shipper, logBytes } = await fourSegments()
    fixture.clock.advance(DAY_MS)
    let bytes = 0
    fixture.store.before = async ({ kind }) => {
      if (kind === 'put' && wal.lastIndex === 8) await fill(wal, 1)
      if (shipper.shippedIndex === 9) bytes ||= shipper.stats().segmentBytes
    }
    await shipper.close()
    expect(bytes).toBeGreaterThan(logBytes)
    expect(bytes).toBeLessThan(2 * logBytes)
    expect(shipper.stats().segmentBytes).toBeGreaterThan(2 * logBytes)
  })

  it('reports the age of a superseded copy until it is deleted', async () => {
    const { fixture, wal, shipper, store } = await fourSegments()
    const shippedAt = fixture.clock.now()
    await shipper.close()
    const run = async (retention: ArchiveRetention) => {
      const next = await fixture.ship(wal, { ...options, retention })
      await next.close()
      const ageMs = next.stats().oldestCopyAgeMs!
      expect((await verifyArchive(store)).oldestCopyAt).toBe(fixture.clock.now() - ageMs)
      return ageMs
    }
    fixture.clock.advance(DAY_MS)
    expect(await run(options.retention)).toBe(fixture.clock.now() - shippedAt)
    fixture.clock.advance(1000)
    store.before = ({ kind }) => kind === 'delete' && Promise.reject(new StoreError('retained', 'locked'))
    await expect(pruneArchive(store, { maxAgeMs: 1 })).rejects.toMatchObject({ code: 'WAL_IO' })
    expect(await run({})).toBe(DAY_MS + 1000)
    store.before = undefined
    expect(await run({})).toBe(1000)
  })

  it('does not wait for an upload time that a wrong clock recorded', async () => {
    const { fixture, shipper, logBytes } = await fourSegments()
    fixture.clock.set(-365 * DAY_MS)
    await shipper.close()
    expect(shipper.stats().segmentBytes).toBe(2 * logBytes)
  })

  it('keeps every state restorable if the shipper is killed within a segment', async () => {
    const { fixture, wal, shipper, store } = await shippedLog({}, options)
    for (let i = 0; i < 4; i++) await fill(wal, 1, 40_000)
    await shipper.flush()
    const at = await fixture.timestamp()
    fixture.clock.advance(DAY_MS)
    store.after = ({ kind }) => kind === 'put' && fixture.kill(shipper)
    await shipper.flush()
    await fixture.advanceUntil(() => shipper.status === 'closed')
    store.after = undefined
    await expectSameLog(await fixture.restored(), wal)
    await shipEach(wal, await fixture.ship(wal, options), 1)
    expect(await fixture.restore({ at })).toMatchObject({ lastIndex: 4 })
    expect((await pruneArchive(store, { maxAgeMs: 1 })).objects).toBeGreaterThan(3)
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true })
    await expectSameLog(await fixture.restored(), wal)
  })

  it.each(['sealed', 'active'])('keeps the archived copy of a corrupt %s segment and ships on', async kind => {
    const { fixture, wal, shipper, store } = await shippedLog({}, options)
    for (let i = 0; i < 4; i++) await fill(wal, 1, 40_000)
    if (kind === 'sealed') await wal.rotate()
    await shipper.flush()
    const entries = await readAll(wal)
    const file = await fixture.fs.open(wal.segments()[0]!.path, 'write')
    const setByte = (value: string) => writeFully(file, Buffer.from(value), 150_000)
    const expectRestorable = async () => {
      const restored = await readAll(await fixture.restored())
      expect([restored.slice(0, 4), restored.length]).toEqual([entries, wal.lastIndex])
      expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true })
    }
    await setByte('!')
    fixture.clock.advance(DAY_MS)
    // Enough objects for compaction to merge the abandoned ones.
    await shipEach(wal, shipper, 40)
    expect(health(wal).reasons).toEqual([expect.stringContaining('a refresh has failed')])
    expect(shipper.stats()).toMatchObject({ status: 'shipping', lastError: { code: 'WAL_CORRUPT' } })
    await shipper.close()
    expect(health(wal).reasons).toContainEqual(expect.stringContaining('has met corruption'))
    await pruneArchive(store, { maxAgeMs: 1 })
    await expectRestorable()

    const withoutRefresh = await fixture.ship(wal, { objectMaxBytes: options.objectMaxBytes })
    await shipEach(wal, withoutRefresh, 1)
    await withoutRefresh.close()
    await expectRestorable()

    const next = await fixture.ship(wal, options)
    await shipEach(wal, next, 1)
    expect(health(wal).ok).toBe(false)
    await setByte('x').finally(() => file.close())
    fixture.clock.advance(60_000)
    await shipEach(wal, next, 2)
    expect(health(wal).reasons).toEqual([])
    await pruneArchive(store, { maxAgeMs: 1 })
    await expectRestorable()
  })

  it('ends a refresh even if each attempt at a corrupt segment outlasts the delay before the next', async () => {
    const { fixture, wal, shipper } = await shippedLog({}, options)
    await fill(wal, 1, 20_000)
    const { path } = (await wal.rotate())!
    await shipper.close()
    const file = await fixture.fs.open(path, 'write')
    await writeFully(file, Buffer.from('!'), 10_000).finally(() => file.close())
    fixture.clock.advance(DAY_MS)

    let failures = 0
    // Time stops after a while, so that a refresh without an end fails the test instead of hanging it.
    const error = () => void (++failures < 20 && fixture.clock.advance(2))
    const logger = { debug() {}, info() {}, warn() {}, error }
    const next = await fixture.ship(wal, { retention: { refreshMs: 1 }, logger })
    await next.close()
    // One refresh begins at the start, and one at the flush of close().
    expect(failures).toBe(2)
  })

  it('keeps deleted entries restorable by index if their segment was truncated', async () => {
    const { fixture, wal, shipper } = await shippedLog({}, options)
    for (let i = 0; i < 3; i++) await fill(wal, 1)
    await shipper.flush()
    await wal.truncateAfter(2)
    await shipEach(wal, shipper, 2)
    const entries = await readAll(wal)
    await wal.truncateBefore(4, { keepHeld: false })
    fixture.clock.advance(DAY_MS)
    await shipper.close()
    expect(await readAll(await fixture.restored({ index: 3 }))).toEqual(entries.slice(0, 3))
  })

  it('keeps truncated entries restorable by index after compact() has erased them', async () => {
    const { fixture, wal, shipper } = await shippedLog({}, options)
    await shipEach(wal, shipper, 4)
    const entries = await readAll(wal)
    await wal.truncateBefore(4, { keepHeld: false })
    await wal.compact()
    fixture.clock.advance(DAY_MS)
    await shipper.close()
    expect(await readAll(await fixture.restored({ index: 3 }))).toEqual(entries.slice(0, 3))
  })

  it('keeps a segment restorable by index if the log deletes it during its refresh', async () => {
    const { fixture, wal, shipper, store } = await shippedLog({}, options)
    for (let i = 0; i < 4; i++) await fill(wal, 1, 40_000)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    const entries = await readAll(wal)
    fixture.clock.advance(DAY_MS)
    store.after = ({ kind }) => kind === 'put' && fixture.kill(shipper)
    await shipper.flush()
    await fixture.advanceUntil(() => shipper.status === 'closed')
    store.after = undefined
    await wal.truncateBefore(5, { keepHeld: false })
    await (await fixture.ship(wal, options)).close()
    expect(await readAll(await fixture.restored({ index: 4 }))).toEqual(entries.slice(0, 4))
  })

  it("keeps the previous owner's copy of a segment that the log deletes during its refresh", async () => {
    const { fixture, wal, shipper, store } = await shippedLog({}, options)
    for (let i = 0; i < 4; i++) await fill(wal, 1, 40_000)
    const entries = await readAll(wal)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    const copy = await fixture.restored()
    const successor = await fixture.ship(copy, { ...options, takeOver: true })
    fixture.clock.advance(DAY_MS)
    store.after = ({ kind }) => kind === 'put' && copy.firstIndex === 1 && copy.truncateBefore(5, { keepHeld: false })
    await successor.close()
    expect(await readAll(await fixture.restored({ index: 4 }))).toEqual(entries)
  })
})

describe('directoryStore', () => {
  it('never starts a new archive in place of an absent volume', async () => {
    const wal = await new ArchiveFixture().open()
    const root = tempDirectory('store')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const path = join(root, 'volume')
    const store = directoryStore(path)
    const absent = { code: 'WAL_IO', message: expect.stringContaining(`${path} does not exist`) }
    await expect(shipWal(wal, store)).rejects.toMatchObject(absent)
    await expect(verifyArchive(store)).rejects.toMatchObject(absent)
    expect(readdirSync(root)).toEqual([])

    mkdirSync(path)
    const shipper = await shipWal(wal, store)
    // Unmounting leaves an empty directory.
    renameSync(path, `${root}/unmounted`)
    mkdirSync(path)
    await fill(wal, 1)
    const flushed = shipper.flush()
    await expect.poll(() => shipper.stats().requests.retried, { timeout: 30_000 }).toBeGreaterThan(1)
    expect(readdirSync(path)).toEqual([])
    // Windows cannot rename over a directory.
    if (IS_WINDOWS) rmdirSync(path)
    renameSync(`${root}/unmounted`, path)
    await flushed
    await shipper.close()
    expect(await verifyArchive(store)).toMatchObject({ ok: true, lastIndex: 1 })
  })

  it('deletes the temporary file of a killed shipper when it prunes', async () => {
    const wal = await new ArchiveFixture().open()
    const directory = tempDirectory('store')
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const store = directoryStore(directory)
    const shipper = await shipWal(wal, store)
    await shipEach(wal, shipper, 1)
    writeFileSync(`${directory}/objects/0000000000000004-0123456789abcdef.tmp`, 'entries')
    await wal.reset(10)
    await shipper.close()
    await expect.poll(async () => (await pruneArchive(store, { maxAgeMs: 1 })).objects).toBeGreaterThan(0)
    expect(readdirSync(`${directory}/objects`).filter(name => name.endsWith('.tmp'))).toEqual([])
  })
})
