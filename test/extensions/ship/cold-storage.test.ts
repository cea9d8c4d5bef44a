// A lifecycle rule has moved old objects to a class such as Glacier. They are listed, but cannot be read.
import { expect, it } from 'vitest'
import { pruneArchive, StoreError, verifyArchive } from '../../../src/extensions/ship/index.js'
import { health } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { expectSameLog, fill, shipEach, shippedLog } from '../../helpers/ship/fixture.js'
import type { MemoryStore } from '../../helpers/ship/memory-store.js'
import { logWithView } from './view-fixture.js'

function freeze(store: MemoryStore, names: string[]): MemoryStore {
  store.before = ({ kind, name }) => {
    if (kind === 'get' && names.includes(name))
      throw new StoreError('misconfigured', `GET ${name} failed`, { status: 403, storeCode: 'InvalidObjectState' })
  }
  return store
}

/** Two segments, in six objects after the claim. */
async function stoppedShipper() {
  const { fixture, wal, store, shipper } = await shippedLog()
  await shipEach(wal, shipper, 3)
  await wal.rotate()
  await shipEach(wal, shipper, 3)
  await shipper.close()
  return { fixture, wal, store }
}

it.each([
  ['all but the newest object', 1, -1],
  ['the first object', 1, 2],
  ['the end of a sealed segment', -4, -3],
  ['the middle of the active segment', -2, -1],
])('restarts if %s is cold, and makes the newest state restorable without it', async (_, start, end) => {
  const { fixture, wal, store } = await stoppedShipper()
  const cold = store.names.slice(start, end)
  const warnings: string[] = []
  const logger = { ...fakeLogger().logger, warn: (_: object, message: string) => void warnings.push(message) }

  const shipper = await fixture.ship(wal, { logger }, freeze(store, cold))
  await shipEach(wal, shipper, 1)
  await expectSameLog(await fixture.restored({}, freeze(fixture.connect(), cold)), wal)

  // Compaction and the hourly audit pass over the cold objects.
  await shipEach(wal, shipper, 40)
  fixture.clock.advance(2 * 3_600_000)
  await shipEach(wal, shipper, 1)
  expect(health(wal)).toMatchObject({ ok: true })
  await shipper.close()

  await (await fixture.ship(wal, { logger })).close()
  expect(warnings).toEqual([expect.stringContaining('archived segments are in cold storage, uploading them again')])
  await expectSameLog(await fixture.restored(), wal)
})

it('uploads nothing again if the log has deleted the cold segments', async () => {
  const { fixture, wal, store, shipper } = await shippedLog()
  await shipEach(wal, shipper, 3)
  const cold = store.names.slice(1)
  await wal.rotate()
  await fill(wal, 1)
  await wal.truncateBefore(4, { keepHeld: false })
  await shipper.close()

  const restarted = await fixture.ship(wal, {}, freeze(store, cold))
  expect(restarted.stats()).toMatchObject({ shippedIndex: 4, segmentBytes: 0 })
})

it('names the remedy if the newest object is cold, because only that shows who owns the archive', async () => {
  const { fixture, wal, store } = await stoppedShipper()
  freeze(store, store.names)
  await expect(fixture.ship(wal)).rejects.toThrow('Retrieve the objects with RestoreObject')
  await expect(fixture.restore({}, store)).rejects.toThrow('Retrieve the objects with RestoreObject')
})

/** A restarted shipper has uploaded the six cold entries again. The log had seven entries at `at`, and now has eight. */
async function mostlyColdArchive() {
  const { fixture, wal, store } = await stoppedShipper()
  const coldAt = await fixture.timestamp()
  const cold = store.names.slice(1, -1)
  const shipper = await fixture.ship(wal, {}, freeze(store, cold))
  await fixture.timestamp()
  await shipEach(wal, shipper, 1)
  const at = await fixture.timestamp()
  await shipEach(wal, shipper, 1)
  await shipper.close()
  return { fixture, store, cold, coldAt, at }
}

it('restores to a time whose state needs no cold object, and names the remedy for an earlier one', async () => {
  const { fixture, store, coldAt, at } = await mostlyColdArchive()
  expect(await fixture.restore({ at }, store)).toMatchObject({ firstIndex: 1, lastIndex: 7 })
  for (const earlier of [coldAt, 1])
    await expect(fixture.restore({ at: earlier }, store)).rejects.toThrow('RestoreObject')
})

it('prunes cold objects only if they precede the window', async () => {
  const { fixture, store, cold, coldAt } = await mostlyColdArchive()
  await expect(pruneArchive(store, { maxAgeMs: Date.now() - coldAt + 60_000 })).rejects.toThrow('RestoreObject')
  expect(store.names).toEqual(expect.arrayContaining(cold))

  await pruneArchive(store, { maxAgeMs: 1 })
  expect(store.names.filter(name => cold.includes(name))).toEqual([])
  expect(await fixture.restore({}, store)).toMatchObject({ firstIndex: 1, lastIndex: 8 })
})

it('names the remedy in health() if a cold object delays pruning', async () => {
  const { fixture, wal, store } = await stoppedShipper()
  await fixture.ship(wal, { retention: { maxAgeMs: 3_600_000 } }, freeze(store, store.names.slice(1, -1)))
  await fixture.advanceUntil(() => !health(wal).ok)
  expect(health(wal).reasons).toEqual([expect.stringContaining('RestoreObject')])
})

it('restores the entries if only a view needs a cold object, and names the remedy', async () => {
  const { fixture, wal, store, save, trim, stallUploads, shipper, parts } = await logWithView()
  const oldest = store.names.filter(name => name.startsWith('objects/')).slice(1)
  await wal.rotate()
  await fill(wal, 10)
  await save('second')
  await trim(15)
  await fill(wal, 10)
  const resume = stallUploads()
  await save('third')
  await wal.truncateBefore(25, { keepHeld: false })
  await shipper.flush()

  for (const cold of [oldest, parts()]) {
    const reader = freeze(fixture.connect(), cold)
    expect(await fixture.restore({}, reader)).toMatchObject({ lastIndex: 30, lostViews: ['daily'] })
  }
  const { findings } = await verifyArchive(freeze(fixture.connect(), parts()))
  expect(findings).toMatchObject([{ message: expect.stringContaining('RestoreObject') }])
  resume()
})
