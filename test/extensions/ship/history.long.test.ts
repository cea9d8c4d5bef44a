import { describe, expect, it, vi } from 'vitest'
import { MAX_EPOCHS } from '../../../src/codec/metadata/manifest.js'
import type { WalShipper } from '../../../src/extensions/ship/index.js'
import { Uploader } from '../../../src/extensions/ship/shipping/uploader.js'
import type { Wal } from '../../../src/index.js'
import { expectSameLog, fill, readAll, shipEach, shippedLog } from '../../helpers/ship/fixture.js'

const emptyBatch = (wal: Wal<string>) => wal.appendBatch([], { producer: { id: 'source', sequence: wal.lastIndex } })

async function deleteAll(wal: Wal<string>): Promise<void> {
  await wal.rotate()
  await wal.truncateBefore(wal.lastIndex + 1, { keepHeld: false })
}

/** Each deletes the shipped entries so that the next segment does not link to archived bytes. */
const breaks: Record<string, (wal: Wal<string>, shipper: WalShipper) => Promise<void>> = {
  async 'an unshipped empty batch'(wal) {
    await emptyBatch(wal)
    await deleteAll(wal)
  },
  async 'a segment that was never shipped'(wal) {
    await emptyBatch(wal)
    await wal.rotate()
    await fill(wal, 1)
    await wal.truncateAfter(wal.lastIndex - 1)
    await deleteAll(wal)
  },
  async 'a truncation of all remaining entries'(wal, shipper) {
    const { lastIndex } = wal
    await fill(wal, 2)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    await wal.truncateBefore(lastIndex + 1, { keepHeld: false })
    await wal.truncateAfter(lastIndex)
  },
}

describe.each(['binary', 'ndjson'] as const)('a restore to a deleted index (%s)', format => {
  it.each(Object.keys(breaks))('has every earlier entry after %s', async name => {
    const { fixture, wal, shipper } = await shippedLog({ format })
    const entries = []
    const ids = []
    for (let round = 1; round <= 3; round++) {
      await fill(wal, 2)
      ids.push(await wal.entryId(await wal.append('last', { producer: { id: 'rounds', sequence: round } })))
      entries.push(...(await readAll(wal)))
      await shipper.flush()
      await breaks[name]!(wal, shipper)
    }
    await shipper.flush()

    for (const index of [2, 3, 4, 6, 9]) {
      const restored = await fixture.restored({ index })
      const rounds = Math.floor(index / 3)
      expect(await readAll(restored)).toEqual(entries.slice(0, index))
      expect(Number((await restored.lastSequence('rounds')) ?? 0)).toBe(rounds)
      for (let round = 1; round <= rounds; round++) expect(await restored.entryId(3 * round)).toBe(ids[round - 1])
      expect(await restored.append('next')).toBe(index + 1)
      expect((await restored.verify()).findings).toEqual([])
    }

    const successor = await fixture.restored({ index: 8 })
    await fixture.ship(successor, { takeOver: true, rollback: true })
    await expectSameLog(await fixture.restored(), successor)
  })
})

it('restores the entries before a gap although the log has forgotten their epoch', async () => {
  const { fixture, wal, shipper } = await shippedLog()
  await shipEach(wal, shipper, 2)
  await fill(wal, 2)
  await deleteAll(wal)
  await shipEach(wal, shipper, 1)
  for (let i = 0; i <= MAX_EPOCHS; i++) await fill(wal, 1).then(() => wal.truncateAfter(5))
  await shipper.flush()
  expect(await fixture.restore({ index: 2 })).toMatchObject({ firstIndex: 1, lastIndex: 2 })
})

it.each([
  { nextIndex: 1, kept: 0 },
  { nextIndex: 3, kept: 2 },
  { nextIndex: 4, kept: 3 },
  { nextIndex: 5, kept: 0 },
])('restores $kept of 3 entries from before reset($nextIndex)', async ({ nextIndex, kept }) => {
  const { fixture, wal, shipper } = await shippedLog()
  await shipEach(wal, shipper, 3)
  const before = await readAll(wal)
  await wal.reset(nextIndex)
  await shipEach(wal, shipper, 2)
  const after = await readAll(wal)
  await deleteAll(wal)
  await shipper.flush()
  expect(await readAll(await fixture.restored({ index: wal.lastIndex }))).toEqual([...before.slice(0, kept), ...after])
})

it('reports a lost object before an unshipped empty batch, and salvages the other entries', async () => {
  const { fixture, wal, shipper, store } = await shippedLog()
  for (let round = 0; round < 2; round++) {
    await shipEach(wal, shipper, 3)
    await emptyBatch(wal)
    await deleteAll(wal)
  }
  await shipper.flush()
  store.objects.delete(store.names[3]!)

  await expect(fixture.restore({ index: 5 })).rejects.toMatchObject({ code: 'WAL_CORRUPT', firstIndex: 2 })
  const salvaged = await readAll(await fixture.restored({ index: 5, salvage: true }))
  expect(salvaged.map(({ index }) => index)).toEqual([1, 3, 4, 5])
})

it('restores the entries before a segment that a promoted log has uploaded again without its predecessor', async () => {
  const { fixture, wal, shipper } = await shippedLog()
  // Each truncation ends a segment in the middle of an upload, as crash recovery can.
  for (const lastIndex of [1, 2]) {
    await fill(wal, 1)
    await shipEach(wal, shipper, 1)
    await wal.truncateAfter(lastIndex)
  }
  const entries = await readAll(wal)
  await wal.truncateBefore(2, { keepHeld: false })
  await shipper.flush()

  const promoted = await fixture.promoted()
  const successor = await fixture.ship(promoted)
  await deleteAll(promoted)
  await successor.flush()
  expect(await readAll(await fixture.restored({ index: 2 }))).toEqual(entries)
})

it('restores a deleted segment that was truncated to where it ended before its refresh', async () => {
  const { fixture, wal, shipper } = await shippedLog({}, { retention: { refreshMs: 1000 } })
  await shipEach(wal, shipper, 1)
  const entries = await readAll(wal)
  fixture.clock.advance(2000)
  // The refresh must upload both entries in one extent.
  const { upload } = Uploader.prototype
  const spy = vi.spyOn(Uploader.prototype, 'upload').mockImplementationOnce(function (this: Uploader, checkFence) {
    this.scheduleRefresh()
    return upload.call(this, checkFence)
  })
  await shipEach(wal, shipper, 1).finally(() => spy.mockRestore())

  await wal.truncateAfter(1)
  await deleteAll(wal)
  await shipper.flush()
  expect(await readAll(await fixture.restored({ index: 1 }))).toEqual(entries)
})
