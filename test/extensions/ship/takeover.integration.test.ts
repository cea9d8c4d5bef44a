import { describe, expect, it, vi } from 'vitest'
import { verifyArchive } from '../../../src/extensions/ship/index.js'
import type { Wal } from '../../../src/index.js'
import {
  type ArchiveFixture,
  DAY_MS,
  expectSameLog,
  fill,
  shipEach,
  shippedLog,
  unreachable,
} from '../../helpers/ship/fixture.js'

const lacks = (firstIndex: number, lastIndex: number) => ({
  code: 'WAL_FENCED',
  firstIndex,
  lastIndex,
  message: expect.stringContaining(`entries ${firstIndex} to ${lastIndex}`),
})

/** An owner that has shipped five entries, and a copy with the same entries. */
async function ownerAndCopy() {
  const log = await shippedLog()
  await shipEach(log.wal, log.shipper, 5)
  return { ...log, copy: await log.fixture.restored() }
}

/** Restarts a writer until its manifest no longer has any of the earlier epochs. */
async function restartOften(fixture: ArchiveFixture, wal: Wal<string>): Promise<Wal<string>> {
  for (let i = 0; i <= 100; i++) {
    await wal.close()
    wal = await fixture.open({ directory: wal.directory })
    await fill(wal, 1)
  }
  return wal
}

type Change = (owner: Wal<string>, copy: Wal<string>) => Promise<unknown>

describe('takeOver', () => {
  it.each<[string, number, number, Change]>([
    ['the owner appended', 6, 8, owner => fill(owner, 3)],
    ['both logs appended', 6, 8, (owner, copy) => fill(owner, 3).then(() => fill(copy, 10))],
    ['the owner replaced entries', 4, 5, owner => owner.truncateAfter(3).then(() => fill(owner, 2))],
    [
      'the owner appended and deleted',
      6,
      8,
      owner => fill(owner, 3).then(() => owner.truncateBefore(9, { keepHeld: false })),
    ],
    ['the copy was truncated', 3, 5, (_, copy) => copy.truncateAfter(2).then(() => fill(copy, 10))],
    ['the copy was reset', 1, 8, (owner, copy) => fill(owner, 3).then(() => copy.reset(100))],
    [
      'the copy was reset, and has deleted the first segment since',
      1,
      8,
      async (owner, copy) => {
        await fill(owner, 3)
        await copy.reset(100)
        await fill(copy, 1)
        await copy.rotate()
        await copy.truncateBefore(101, { keepHeld: false })
      },
    ],
    [
      'the logs share no recent epoch',
      1,
      6,
      async owner => {
        for (let i = 0; i <= 100; i++) await owner.truncateAfter(5).then(() => fill(owner, 1))
      },
    ],
  ])('is refused without fencing the owner if %s', async (_, firstIndex, lastIndex, change) => {
    const { fixture, wal, shipper, store, copy } = await ownerAndCopy()
    await change(wal, copy)
    await shipper.flush()
    const before = new Map(store.objects)
    await expect(fixture.ship(copy, { takeOver: true })).rejects.toMatchObject(lacks(firstIndex, lastIndex))
    expect(store.objects).toEqual(before)
    await shipEach(wal, shipper, 1)
    await expectSameLog(await fixture.restored(), wal)
  })

  it.each<[string, Change]>([
    [
      'the copy appended and deleted',
      (_, copy) => fill(copy, 3).then(() => copy.truncateBefore(8, { keepHeld: false })),
    ],
    ['the owner only truncated', owner => owner.truncateAfter(3)],
    ['the owner only stored a checkpoint', owner => owner.consumer('mailer').checkpoint(2)],
  ])('succeeds if %s', async (_, change) => {
    const { fixture, wal, shipper, copy } = await ownerAndCopy()
    await change(wal, copy)
    await shipper.flush()
    await fixture.ship(copy, { takeOver: true })
    await expectSameLog(await fixture.restored(), copy)
  })

  it('succeeds after the copy has restarted more than 100 times', async () => {
    const { fixture, copy } = await ownerAndCopy()
    const restarted = await restartOften(fixture, copy)
    await fixture.ship(restarted, { takeOver: true })
    await expectSameLog(await fixture.restored(), restarted)
  })

  it('names exactly the lacking entries after the copy has restarted more than 100 times', async () => {
    const { fixture, wal, shipper, copy } = await ownerAndCopy()
    await shipEach(wal, shipper, 2)
    await expect(fixture.ship(await restartOften(fixture, copy), { takeOver: true })).rejects.toMatchObject(lacks(6, 7))
  })

  it('succeeds after the owner has started more than 100 epochs that kept no entries', async () => {
    const { fixture, wal, shipper, copy } = await ownerAndCopy()
    for (let i = 0; i <= 100; i++) await fill(wal, 1).then(() => wal.truncateAfter(5))
    await shipper.flush()
    await fixture.ship(copy, { takeOver: true })
    await expectSameLog(await fixture.restored(), copy)
  })

  it.each([1, 40])('is refused if the owner ships %i entries between the check and the claim', async count => {
    const { fixture, wal, shipper, copy } = await ownerAndCopy()
    const connection = fixture.connect()
    connection.before = ({ kind }) => kind === 'put' && wal.lastIndex === 5 && shipEach(wal, shipper, count)
    await expect(fixture.ship(copy, { takeOver: true }, connection)).rejects.toMatchObject(lacks(6, 5 + count))
    await shipEach(wal, shipper, 1)
    await shipEach(wal, await fixture.ship(wal), 1)
    await expectSameLog(await fixture.restored(), wal)
  })

  it('is refused if the newest restore point is lost', async () => {
    const { fixture, wal, shipper, store, copy } = await ownerAndCopy()
    await shipEach(wal, shipper, 1)
    const lost = store.names.at(-1)!
    await fixture.ship(wal)
    for (const name of [lost, store.names.at(-1)!]) store.objects.delete(name)
    await expect(fixture.ship(copy, { takeOver: true })).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: lost })
  })

  it('discards shipped entries with rollback, and logs their range', async () => {
    const { fixture, wal, shipper, copy } = await ownerAndCopy()
    await shipEach(wal, shipper, 2)
    await expect(fixture.ship(copy, { rollback: true })).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    const connection = fixture.connect()
    connection.before = ({ kind }) => kind === 'put' && wal.lastIndex < 9 && shipEach(wal, shipper, 1)
    const logger = { debug() {}, info() {}, warn: vi.fn(), error() {} }
    await fixture.ship(copy, { takeOver: true, rollback: true, logger }, connection)
    expect(logger.warn.mock.calls).toMatchObject([
      [{ firstIndex: 6, lastIndex: 9 }, 'rollback discards shipped entries'],
    ])
    await expectSameLog(await fixture.restored(), copy)
  })

  it('needs rollback again if the rollback was interrupted after its claim', async () => {
    const { fixture, wal, shipper, copy } = await ownerAndCopy()
    await shipEach(wal, shipper, 1)
    const connection = fixture.connect()
    let puts = 0
    connection.before = ({ kind }) => kind === 'put' && ++puts > 1 && unreachable()
    fixture.kill(await fixture.ship(copy, { takeOver: true, rollback: true }, connection))
    await expect(shipper.flush()).rejects.toMatchObject({ code: 'WAL_FENCED' })
    await expect(fixture.ship(copy)).rejects.toMatchObject(lacks(6, 6))
    await fill(copy, 2)
    await copy.truncateBefore(7, { keepHeld: false }) // Deletes the segment that shows where the copy ended.
    await expect(fixture.ship(copy)).rejects.toMatchObject(lacks(6, 6))
  })
})

describe('a promoted log', () => {
  it('can truncate before its first shipper starts', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 3)
    const promoted = await fixture.promoted()
    await promoted.truncateAfter(1)
    await fixture.ship(promoted)
    await expectSameLog(await fixture.restored(), promoted)
  })
})

describe('past starts', () => {
  it('are not downloaded by a start, a restore or a promotion', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 1)
    for (let day = 0; day < 140; day++) {
      fixture.clock.advance(DAY_MS)
      await (await fixture.ship(wal)).close()
    }
    const [starting, restoring, promoting] = [fixture.connect(), fixture.connect(), fixture.connect()]
    await (await fixture.ship(wal, {}, starting)).close()
    await fixture.restore({}, restoring)
    await fixture.promoted(promoting)
    for (const { counts } of [starting, restoring, promoting]) expect(counts.get).toBeLessThan(40)
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true })
  })

  it('are not downloaded by a takeover, even if each of them was a takeover', async () => {
    const { fixture, wal } = await shippedLog()
    for (let i = 0; i < 20; i++) {
      await (await fixture.ship(await fixture.restored(), { takeOver: true })).close()
      const connection = fixture.connect()
      await expect(fixture.ship(wal, { takeOver: true, rollback: true }, connection)).rejects.toThrow(
        /was replaced.*Stop writing to this log/,
      )
      expect(connection.counts.get).toBeLessThan(6)
    }
  })
})
