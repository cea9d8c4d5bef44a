import { describe, expect, it, vi } from 'vitest'
import { backupWal } from '../../../src/admin/backup.js'
import { decodeManifest, encodeManifest, MANIFEST_MAGIC } from '../../../src/codec/metadata/manifest.js'
import { TwoSlotFile } from '../../../src/file-system/two-slot-file.js'
import { readManifest } from '../../../src/segments/catalog/load.js'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { CountingFileSystem } from '../../guard/counting-file-system.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'

const track = closeAfterEach()

/** A log whose entry 2 is a deletion that was written 1000 ms ago. */
async function withDeletion(deleteOptions = {}) {
  const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
  const open = async (options?: LogOptions, disk = fs) => track(await openLog(disk, { clock, ...options }))
  const wal = await open()
  await wal.append('SECRET', { key: 'a' })
  await wal.deleteKey('a', 'tombstone', deleteOptions)
  clock.advance(1000)
  return { fs, clock, open, wal }
}

/** Rewrites the manifest of a closed log as an earlier release would have written it. */
async function forgetPendingDeletion(fs: SimulatedFileSystem): Promise<void> {
  const manifest = { ...(await readManifest(fs, directory)), pendingDeletion: undefined }
  await fs.unlink(`${directory}/manifest`)
  await (await TwoSlotFile.publish(fs, `${directory}/manifest`, MANIFEST_MAGIC, encodeManifest(manifest))).close()
}

describe('stats().erasureLagMs', () => {
  it('counts a deletion before firstIndex until compact() erases its bytes', async () => {
    const { wal, open } = await withDeletion()
    await wal.append('kept', { key: 'b' })
    await wal.truncateBefore(3)
    expect(wal.stats().erasureLagMs).toBe(1000)
    await wal.close()

    const reopened = await open()
    expect(reopened.stats().erasureLagMs).toBe(1000)
    await reopened.compact()
    expect(reopened.stats().erasureLagMs).toBe(0)
  })

  it('moves to the next deletion when the segment of the oldest is deleted', async () => {
    const { wal, clock } = await withDeletion()
    await wal.rotate()
    clock.advance(50)
    await wal.deleteKey('b', 'tombstone')
    await wal.rotate()
    clock.advance(200)
    await wal.truncateBefore(3)
    expect(wal.stats().erasureLagMs).toBe(200)
    await wal.truncateBefore(4)
    expect(wal.stats().erasureLagMs).toBe(0)
  })

  it.each([1, 2 ** 45])('ignores the timestamp %d of a deletion', async timestamp => {
    const { wal, clock } = await withDeletion({ timestamp })
    expect(wal.stats().erasureLagMs).toBe(1000)
    await wal.rotate()
    await wal.deleteKey('b', 'tombstone', { timestamp })
    clock.advance(200)
    await wal.compact({ upTo: 2 })
    expect(wal.stats().erasureLagMs).toBe(200)
  })

  it('does not miss a deletion that is written during the search for the next one', async () => {
    for (let turns = 0; turns < 12; turns++) {
      const { wal, clock } = await withDeletion()
      await wal.rotate()
      await wal.append('kept', { key: 'b' })
      const truncated = wal.truncateBefore(3)
      for (let turn = 0; turn < turns; turn++) await new Promise(setImmediate)
      await Promise.all([wal.deleteKey('b', 'tombstone'), truncated])
      clock.advance(200)
      expect(wal.stats().erasureLagMs, `after ${turns} turns`).toBe(200)
    }
  })

  it('is 0 after reset()', async () => {
    const { wal } = await withDeletion()
    await wal.reset(100)
    expect(wal.stats().erasureLagMs).toBe(0)
  })

  it('survives a crash and both kinds of backup', async () => {
    const { fs, wal, open } = await withDeletion()
    await wal.backup('/online')
    await backupWal(directory, '/offline', { fileSystem: fs })
    const crashed = fs.crashImage({ seed: 0 })
    for (const path of [directory, '/online', '/offline'])
      expect((await open({ directory: path }, crashed)).stats().erasureLagMs).toBe(1000)
  })

  it('forgets a deletion that a crash took back', async () => {
    const fs = new SimulatedFileSystem()
    const [clock, wal] = [new ManualClock(), await openLog(fs, { sync: 'never', clock: new ManualClock() })]
    await wal.deleteKey('a', 'tombstone')
    clock.advance(1000)
    const reopened = track(await openLog(fs.crash({ seed: 0 }), { clock }))
    expect([reopened.lastIndex, reopened.stats().erasureLagMs]).toEqual([0, 0])
  })

  it('reads no file', async () => {
    const { fs, wal, clock } = await withDeletion()
    await wal.rotate()
    await wal.close()
    const counting = new CountingFileSystem(fs)
    const reopened = track(await openLog(counting.fileSystem, { clock }))
    counting.clear()
    expect(reopened.stats().erasureLagMs).toBe(1000)
    expect(counting.bytes(/^read/)).toBe(0)
  })
})

describe('a manifest that records no pending deletion', () => {
  it.each([0, 1, 3])('gets the oldest one from a search, once (%d rotations)', async rotations => {
    const { fs, wal, open } = await withDeletion()
    for (let i = 0; i < rotations; i++) {
      await wal.rotate()
      await wal.deleteKey(`later-${i}`, 'tombstone')
    }
    await wal.close()
    await forgetPendingDeletion(fs)

    const upgraded = await open()
    expect(upgraded.stats().erasureLagMs).not.toBe(0)
    await vi.waitFor(() => expect(upgraded.stats().erasureLagMs).toBe(1000), 20_000)
    await upgraded.close()
    expect((await open()).stats().erasureLagMs).toBe(1000)
  })

  it('builds no key table for a log without keys', async () => {
    const fs = new SimulatedFileSystem()
    const first = await openLog(fs)
    await first.append('x')
    await first.rotate()
    await first.close()
    await forgetPendingDeletion(fs)

    const wal = await openLog(fs)
    await vi.waitFor(() => expect(wal.stats().erasureLagMs).toBe(0), 20_000)
    await wal.close()
    expect((await fs.list(directory)).filter(name => name.endsWith('.keys'))).toEqual([])
  })
})

it.each([undefined, 'ab'.repeat(16)])('lets an earlier release read the manifest (copy id %s)', async copyId => {
  const { fs } = await withDeletion()
  const { pendingDeletion, ...known } = { ...(await readManifest(fs, directory)), ...(copyId && { copyId }) }
  const bytes = encodeManifest({ ...known, pendingDeletion })
  expect(decodeManifest(bytes)).toEqual({ ...known, pendingDeletion: { index: 2, since: expect.any(Number) } })

  // Such a release ignores the flag.
  bytes.writeUInt32LE(bytes.readUInt32LE(20) & ~32, 20)
  expect(decodeManifest(bytes)).toEqual(known)
})
