// Only a complete upload applies a truncation or an erasure. See src/extensions/ship/archive/backlog.ts.
import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { type ShipOptions, verifyArchive, type WalShipper } from '../../../src/extensions/ship/index.js'
import { followWal, text, type Wal, type WalFollower } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import type { LogOptions } from '../../helpers/open-log.js'
import { ArchiveFixture, DAY_MS, expectSameLog, readAll, unreachable } from '../../helpers/ship/fixture.js'

const SHIPPING = { objectMaxBytes: 64 << 10, retentionGraceMs: 0 }
const REFRESHING = { ...SHIPPING, retention: { refreshMs: DAY_MS } }
const SMALL_SEGMENTS = { segmentMaxBytes: 128 << 10 }

/** Three of these entries fill an object, and six a small segment. */
async function grow(wal: Wal<string>, count: number, key?: string): Promise<void> {
  for (let i = 0; i < count; i++) await wal.append('x'.repeat(20_000), { key })
}

/** Replaces the entries of a key and erases them, without waiting for a shipper. */
async function summarize(wal: Wal<string>, key: string): Promise<void> {
  await wal.compact({ upTo: await wal.append('summary', { key, deletes: 'earlier' }) })
}

const dataOf = async (wal: Wal<string>) => (await readAll(wal)).map(({ data }) => data.slice(0, 10))

class BacklogFixture extends ArchiveFixture {
  /** Neither retention nor compact() waits for the shipper of a follower. */
  async follow({ directory }: Wal<string>): Promise<WalFollower<string>> {
    return this.track(await followWal(directory, { fileSystem: this.fs, encoding: text() }))
  }

  /** Runs a new shipper until it has stored its claim and `objects` objects. */
  async shipPart(wal: WalFollower<string>, objects: number, options?: ShipOptions): Promise<WalShipper> {
    const store = this.connect()
    store.before = () => store.counts.put > objects + 1 && unreachable()
    const shipper = await this.ship(wal, { ...SHIPPING, ...options }, store)
    this.kill(shipper)
    return shipper
  }

  /** Lets a running shipper store `objects` more objects, and kills it. */
  async killAfter(shipper: WalShipper, objects: number): Promise<void> {
    const limit = this.store.counts.put + objects
    this.store.before = () => this.store.counts.put > limit && unreachable()
    shipper.flush().catch(() => {})
    await once(shipper, 'retry')
    this.kill(shipper)
    this.store.before = undefined
  }

  /** Runs `work` in the middle of the next upload. */
  duringUpload(work: () => Promise<unknown>): void {
    let working: Promise<unknown> | undefined
    this.store.before = ({ kind }) => kind === 'put' && (working ??= work())
  }
}

async function newLog(options?: LogOptions) {
  const fixture = new BacklogFixture()
  return { fixture, wal: await fixture.open(options) }
}

/** A log whose only entry is shipped. */
async function startedLog(options?: LogOptions) {
  const { fixture, wal } = await newLog(options)
  await wal.append('first', { key: 'doc' })
  await (await fixture.ship(wal, SHIPPING)).close()
  return { fixture, wal }
}

describe('an unfinished backlog that only adds entries', () => {
  it.each([
    ['the first upload', newLog, 6],
    ['a later upload', startedLog, 7],
  ])('is shipped and restored as far as %s got', async (_, create, lastIndex) => {
    const { fixture, wal } = await create()
    await grow(wal, 12)
    expect((await fixture.shipPart(wal, 2)).shippedIndex).toBe(lastIndex)
    expect(await verifyArchive(fixture.store)).toMatchObject({ ok: true, unfinished: true, lastIndex })
    expect(await fixture.restore({ promote: true })).toMatchObject({ lastIndex, lostRanges: [] })
  })

  it.each([
    ['shipped entries', 2, false],
    ['a shipped segment', 2, true],
    ['entries of the backlog', 12, false],
  ])('does not apply a truncation of %s before their replacement is uploaded', async (_, firstIndex, rotates) => {
    const { fixture, wal } = await startedLog()
    if (rotates) await wal.rotate()
    await grow(wal, 12)
    await wal.append('second', { key: 'doc', deletes: 'earlier' })
    await wal.truncateBefore(firstIndex, { keepHeld: false })
    await fixture.shipPart(wal, 2)
    const restored = await fixture.restored()
    expect(restored.lastIndex).toBe(7)
    expect(await restored.replay({ key: 'doc' }).toArray()).toMatchObject([{ data: 'first' }])

    await fixture.ship(wal)
    await expectSameLog(await fixture.restored(), wal)
    expect((await verifyArchive(fixture.store)).unfinished).toBe(false)
  })

  it.each([false, true])('does not mix the two lives of a truncated key (in two segments: %s)', async rotates => {
    const { fixture, wal } = await startedLog()
    await wal.truncateBefore(2, { keepHeld: false })
    if (rotates) await wal.rotate()
    for (const data of ['a', 'b']) await wal.append(data, { key: 'doc' })
    await grow(wal, 12)
    await fixture.shipPart(wal, 2)
    const restored = await fixture.restored()
    expect(await restored.replay({ key: 'doc' }).toArray()).toEqual(await wal.replay({ key: 'doc' }).toArray())
  })

  it('advances with each restart while the log deletes what is shipped, without gaps or repeats', async () => {
    const { fixture, wal } = await startedLog(SMALL_SEGMENTS)
    await grow(wal, 30)
    for (const lastIndex of [10, 19, 28]) {
      expect((await fixture.shipPart(wal, 3)).shippedIndex).toBe(lastIndex)
      await wal.truncateBefore(lastIndex, { keepHeld: false })
      expect(await fixture.restore()).toMatchObject({ firstIndex: 1, lastIndex })
    }
    const shipper = await fixture.ship(wal, SHIPPING)
    for (let index = 1; index <= 31; index++) await shipper.waitForShipped(index)
    expect(await readAll(await fixture.restored({ index: 27 }))).toHaveLength(27)
  })

  it('lets a full log take appends again before its end', async () => {
    const { fixture, wal } = await startedLog({ ...SMALL_SEGMENTS, retention: { maxBytes: 1 << 20 } })
    const shipper = await fixture.ship(wal, SHIPPING)
    // A truncation is waiting for the end of the backlog.
    await wal.truncateBefore(2, { keepHeld: false })
    const outage = deferred<void>()
    const resumed = once(wal, 'resume')
    fixture.store.before = () => (shipper.stats().objects > 10 ? resumed : outage.promise)
    wal.once('pause', () => outage.resolve())
    grow(wal, 55).catch(() => {}) // The full log can refuse an append.
    await outage.promise
    await shipper.flush()

    await resumed
    expect(await readAll(await fixture.restored({ index: 1 }))).toMatchObject([{ data: 'first' }])
  })

  it('is salvaged if the object with the only complete point is corrupt', async () => {
    const { fixture, wal } = await newLog()
    await grow(wal, 12)
    await (await fixture.ship(wal, SHIPPING)).close()
    fixture.store.objects.get(fixture.store.names.at(-1)!)!.fill(0, 330)
    expect(await fixture.restore({ salvage: true })).toMatchObject({ lastIndex: 9, lostRanges: [{ count: 3 }] })
  })
})

describe('an unfinished backlog that cannot extend the shipped state', () => {
  async function erasedBacklog(create = startedLog) {
    const { fixture, wal } = await create()
    await grow(wal, 12, 'ada')
    await summarize(wal, 'ada')
    return { fixture, wal, shipper: await fixture.shipPart(wal, 2) }
  }

  it('does not count as shipped if it has stubs, and is reported as lost', async () => {
    const { fixture, shipper } = await erasedBacklog()
    expect(shipper.shippedIndex).toBe(1)
    expect(await verifyArchive(fixture.store, { full: true })).toMatchObject({
      ok: true,
      unfinished: true,
      lastIndex: 1,
    })
    expect(await fixture.restore()).toMatchObject({ lastIndex: 1, lostRanges: [{ firstIndex: 2, lastIndex: 7 }] })
    expect(await fixture.restore({ index: 1 })).toMatchObject({ lostRanges: [] })
    expect(await fixture.restore({ salvage: true })).toMatchObject({ lastIndex: 7 })
  })

  it('marks a salvage, or a restore by index, that ends before the replacement of erased entries', async () => {
    const { fixture, wal } = await erasedBacklog()
    expect(await fixture.restore({ salvage: true })).toMatchObject({ mayLackEntries: true, lostRanges: [] })
    await fixture.ship(wal, SHIPPING)
    expect(await fixture.restore({ index: 13 })).toMatchObject({ mayLackEntries: true, lostRanges: [] })
    for (const options of [{}, { index: 1 }, { index: 14 }, { salvage: true }])
      expect(await fixture.restore(options)).toMatchObject({ mayLackEntries: false })
  })

  it.each(['binary', 'ndjson'] as const)('notices the stubs in a copy of the format %s', async format => {
    const { fixture, wal } = await newLog()
    await grow(wal, 1, 'ada')
    await grow(wal, 12)
    const copy = await fixture.open({ format, ...SMALL_SEGMENTS })
    await summarize(wal, 'ada')
    await copyWal(wal, copy)

    await fixture.shipPart(copy, 1)
    await expect(fixture.restore()).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
    await fixture.ship(copy, SHIPPING)
    expect(await fixture.restore({ index: 13 })).toMatchObject({ mayLackEntries: true })
    expect(await fixture.restore({ index: 14 })).toMatchObject({ mayLackEntries: false })
  })

  it('needs a salvage if it is the first upload', async () => {
    const { fixture } = await erasedBacklog(newLog)
    await expect(fixture.restore()).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
    expect(await fixture.restore({ salvage: true })).toMatchObject({ lastIndex: 6 })
  })

  it.each([false, true])('is continued after a restart (compressed since: %s)', async compress => {
    const { fixture, wal } = await erasedBacklog()
    await wal.compact({ compress })
    expect((await fixture.ship(wal, SHIPPING)).stats().objects).toBe(2)
    await expectSameLog(await fixture.restored(), wal)
  })

  it('still does not count after a restart that reads no further stubs', async () => {
    const { fixture, wal } = await startedLog()
    await grow(wal, 1, 'ada')
    await grow(wal, 12)
    await summarize(wal, 'ada')
    for (let run = 0; run < 2; run++) expect((await fixture.shipPart(wal, 1)).shippedIndex).toBe(1)
  })

  it('does not keep a fresh restore from taking over', async () => {
    const { fixture } = await erasedBacklog()
    await fixture.ship(await fixture.restored(), { takeOver: true })
    expect(await fixture.restore()).toMatchObject({ lastIndex: 1, lostRanges: [] })
  })

  it('is reported if the log has deleted a segment that the archive lacks', async () => {
    const { fixture, wal } = await startedLog(SMALL_SEGMENTS)
    await grow(wal, 24)
    await wal.truncateBefore(14, { keepHeld: false })
    await fixture.shipPart(wal, 2)
    expect(await fixture.restore()).toMatchObject({ lastIndex: 1, lostRanges: [{ firstIndex: 2, lastIndex: 19 }] })
  })

  it('is reported if its objects have no point, because the writer has restarted', async () => {
    const { fixture, wal } = await startedLog()
    await grow(wal, 12)
    await wal.close()
    const reopened = await fixture.open({ directory: wal.directory })
    await grow(reopened, 1)
    await fixture.shipPart(reopened, 2)
    expect(await fixture.restore()).toMatchObject({ lastIndex: 1, lostRanges: [{ firstIndex: 2, lastIndex: 7 }] })
    expect((await verifyArchive(fixture.store)).unfinished).toBe(true)
  })

  it.each<[string, number, number, (wal: Wal<string>) => Promise<unknown>]>([
    ['reset()', 6, 6, wal => wal.reset(6)],
    ['truncateAfter()', 6, 5, wal => wal.truncateAfter(5)],
    ['a reset() that is truncated to the shipped first index', 2, 4, wal => wal.reset(2)],
  ])('is reported from where it replaces shipped entries after %s', async (_, replacedFrom, firstIndex, replace) => {
    const { fixture, wal } = await newLog(SMALL_SEGMENTS)
    await grow(wal, 20)
    await wal.truncateBefore(4, { keepHeld: false })
    const shipper = await fixture.ship(wal, SHIPPING)
    await replace(wal)
    await grow(wal, 12)
    await wal.truncateBefore(firstIndex, { keepHeld: false })
    await fixture.killAfter(shipper, 2)
    expect(await fixture.restore()).toMatchObject({ lastIndex: 20, lostRanges: [{ firstIndex: replacedFrom }] })
  })
})

describe('a shipper in another process beside compact()', () => {
  async function followedLog(create = startedLog) {
    const { fixture, wal } = await create()
    const follower = await fixture.follow(wal)
    const shipper = await fixture.ship(follower, SHIPPING)
    await fixture.timestamp()
    await grow(wal, 12, 'ada')
    await wal.rotate()
    const now = () => follower.catchUp().then(() => fixture.timestamp())
    return { fixture, wal, shipper, now }
  }

  it('uploads the deletion too if it meets the stubs of an erasure that began during its upload', async () => {
    const { fixture, wal, shipper, now } = await followedLog()
    await now()
    fixture.duringUpload(() => summarize(wal, 'ada'))
    await shipper.flush()
    expect((await fixture.restore()).lastIndex).toBe(14)
  })

  it('restores an earlier state for a time before the erasure, and the exact one for a time after it', async () => {
    const { fixture, wal, shipper, now } = await followedLog()
    const before = await now()
    await summarize(wal, 'ada')
    await now()
    await grow(wal, 1)
    const after = await now()
    await grow(wal, 1)
    await now()
    await shipper.flush()
    expect((await fixture.restore({ at: before })).lastIndex).toBe(1)
    expect((await fixture.restore({ at: after })).lastIndex).toBe(15)
  })

  it('refuses a time in an unfinished backlog instead of restoring the empty log', async () => {
    const { fixture, wal, shipper, now } = await followedLog(newLog)
    await summarize(wal, 'ada')
    const at = await now()
    await fixture.killAfter(shipper, 2)
    await expect(fixture.restore({ at })).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
  })

  it('meets no stubs while a failing watermark write hides their deletion', async () => {
    const { fixture, wal, shipper, now } = await followedLog()
    await now()
    fixture.fs.failNth(1, { filter: ({ kind, path }) => kind === 'write' && path.endsWith('/watermark'), sticky: true })
    await expect(summarize(wal, 'ada')).rejects.toMatchObject({ code: 'WAL_IO' })
    await shipper.flush()
    fixture.fs.clearFaults()
    const restored = await fixture.restored()
    expect(await readAll(restored)).toHaveLength(restored.lastIndex)
  })

  it('reports what it has uploaded if it never catches up', async () => {
    const { fixture, wal, shipper, now } = await followedLog()
    await now()
    fixture.store.after = ({ kind }) => kind === 'put' && grow(wal, 4, 'ada').then(() => summarize(wal, 'ada'))
    await fixture.killAfter(shipper, 10)
    const { lastIndex, lostRanges } = await fixture.restore()
    expect(lastIndex).toBe(shipper.shippedIndex)
    expect(lostRanges).toMatchObject([{ firstIndex: lastIndex + 1 }])
    expect(lostRanges[0]!.lastIndex).toBeGreaterThan(25)
  })
})

it('a lost object of an earlier state is not made up for with the stubs of a later erasure', async () => {
  const { fixture, wal } = await startedLog()
  const lost = fixture.store.names.at(-1)!
  await grow(wal, 1)
  await (await fixture.ship(wal)).close()
  const at = await fixture.timestamp()
  await summarize(wal, 'doc')
  fixture.store.objects.delete(lost)
  await fixture.ship(wal)
  await expect(fixture.restore({ at })).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  await expectSameLog(await fixture.restored(), wal)
})

describe('a refresh', () => {
  /** The archive has a secret and its deletion. */
  async function deletedSecret() {
    const { fixture, wal } = await newLog()
    await wal.append('secret', { key: 'ada' })
    await grow(wal, 12, 'bob')
    await wal.deleteKey('ada', 'gone')
    const shipper = await fixture.ship(wal, { ...REFRESHING, requestTimeoutMs: 10 * DAY_MS })
    /** The refresh becomes due while an upload is stuck, so the next upload has both it and a backlog. */
    const outage = async (work: () => Promise<unknown>) => {
      await wal.append('last')
      fixture.duringUpload(() =>
        fixture
          .timestamp()
          .then(work)
          .then(() => fixture.clock.advance(2 * DAY_MS)),
      )
      await shipper.flush()
    }
    return { fixture, wal, shipper, outage }
  }

  it('does not hold up a backlog with the stubs of an erasure that is shipped', async () => {
    const { fixture, wal, shipper, outage } = await deletedSecret()
    await wal.compact()
    await outage(() => grow(wal, 18))
    await fixture.killAfter(shipper, 7)
    expect(await fixture.restore()).toMatchObject({ lastIndex: 24, lostRanges: [] })
  })

  it('lets a backlog go first after an erasure, so that its times can be restored', async () => {
    const { fixture, wal, shipper, outage } = await deletedSecret()
    let at = 0
    await outage(async () => {
      await grow(wal, 5)
      at = await fixture.timestamp()
      await wal.compact()
      await grow(wal, 1)
    })
    await shipper.close()
    expect((await fixture.restore({ at })).lastIndex).toBe(20)
  })

  it('takes effect if an erasure overlaps it and the log is otherwise unchanged', async () => {
    const { fixture, wal, shipper, outage } = await deletedSecret()
    await wal.compact()
    await wal.deleteKey('bob', 'gone')
    await outage(async () => {})
    fixture.duringUpload(() => wal.compact())
    await shipper.close()
    expect(await dataOf(await fixture.restored())).not.toContain('secret')
  })

  it('is not starved by an erasure during every upload', async () => {
    const { fixture, wal, shipper, outage } = await deletedSecret()
    await wal.compact()
    fixture.store.after = ({ kind }) =>
      kind === 'put' && wal.append('next', { key: 'eve', deletes: 'earlier' }).then(() => wal.compact())
    for (let i = 0; i < 3; i++) await wal.append('more').then(() => shipper.flush())
    await outage(async () => {})
    for (let i = 0; i < 3; i++) await shipper.flush()
    fixture.kill(shipper)
    expect(await dataOf(await fixture.restored())).not.toContain('secret')
  })
})

describe('a disk snapshot that starts after an unfinished upload of the lost machine', () => {
  /** Checks the newest state, and the history once the log has deleted it. */
  async function expectOwnEntries(fixture: BacklogFixture, snapshot: Wal<string>): Promise<void> {
    const shipper = await fixture.ship(snapshot, SHIPPING)
    await expectSameLog(await fixture.restored(), snapshot)

    const entries = await readAll(snapshot)
    const index = snapshot.lastIndex
    await snapshot.rotate()
    await snapshot.truncateBefore(await snapshot.append('next'), { keepHeld: false })
    await shipper.flush()
    expect(await readAll(await fixture.restored({ index }))).toEqual(entries)
  }

  async function divergedLogs() {
    const { fixture, wal } = await startedLog()
    const { directory } = wal
    await wal.close()
    const snapshot = await fixture.open({ directory }, fixture.fs.killImage({ seed: 0 }))
    await snapshot.append('second')
    const owner = await fixture.open({ directory })
    await grow(owner, 12)
    return { fixture, owner, snapshot }
  }

  it('is refused if it lacks the entries of a partial point', async () => {
    const { fixture, owner, snapshot } = await divergedLogs()
    await fixture.shipPart(owner, 2)
    await expect(fixture.ship(snapshot)).rejects.toMatchObject({ code: 'WAL_FENCED' })
  })

  it('does not adopt entries that were uploaded without a point', async () => {
    const { fixture, owner, snapshot } = await divergedLogs()
    await owner.close()
    const restarted = await fixture.open({ directory: owner.directory })
    await grow(restarted, 1)
    await fixture.shipPart(restarted, 2)
    await expectOwnEntries(fixture, snapshot)
  })

  /** The owner has uploaded stubs up to entry 10, but not their deletion. The snapshot has those entries. */
  async function erasedAfterSnapshot({ hasStubs = false } = {}) {
    const { fixture, wal } = await newLog(SMALL_SEGMENTS)
    await (await fixture.ship(wal)).close()
    await wal.append('address', { key: 'bob' })
    await grow(wal, 18, 'ada')
    if (hasStubs) await summarize(wal, 'bob')
    const image = fixture.fs.killImage({ seed: 0 })
    await summarize(wal, 'ada')
    await fixture.shipPart(wal, 3)
    return { fixture, owner: wal, snapshot: await fixture.open({ directory: wal.directory }, image) }
  }

  it.each([false, true])('does not adopt the stubs of its entries (with stubs of its own: %s)', async hasStubs => {
    const { fixture, snapshot } = await erasedAfterSnapshot({ hasStubs })
    await expectOwnEntries(fixture, snapshot)
  })

  it('does not adopt them if a later object of that upload is lost', async () => {
    const { fixture, snapshot } = await erasedAfterSnapshot({ hasStubs: true })
    const lost = fixture.store.names.at(-1)!
    await fixture.shipPart(snapshot, 0)
    fixture.store.objects.delete(lost)
    await expectOwnEntries(fixture, snapshot)
  })

  it.each([0, 1])('has a gap if it deletes their segment after uploading %d objects of it again', async objects => {
    const { fixture, snapshot } = await erasedAfterSnapshot()
    await fixture.shipPart(snapshot, objects)
    await snapshot.truncateBefore(snapshot.segments()[1]!.firstIndex, { keepHeld: false })
    const shipper = await fixture.ship(snapshot, SHIPPING)

    await expect(shipper.waitForShipped(6)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await expect(fixture.restore({ index: 6 })).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await expectSameLog(await fixture.restored(), snapshot)
  })

  it('is not suspected while the writer of the stubs is still running', async () => {
    const { fixture, owner } = await erasedAfterSnapshot()
    await owner.truncateBefore(owner.segments()[1]!.firstIndex, { keepHeld: false })
    await (await fixture.ship(owner, SHIPPING)).waitForShipped(6)
    expect(await dataOf(await fixture.restored({ index: 6 }))).toEqual(['address'])
  })
})
