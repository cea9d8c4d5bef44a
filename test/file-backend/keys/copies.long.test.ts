import { describe, expect, it } from 'vitest'
import { backupWal, copyWal, repairWal, trimWal, verifyWal } from '../../../src/extensions/admin/index.js'
import type { Wal } from '../../../src/index.js'
import { ArchiveFixture, shippedLog } from '../../helpers/ship/fixture.js'
import { walError } from '../../helpers/waiting.js'
import { expectIndexMatchesScan, FORMATS, sequences, writeHistory } from './fixture.js'

const FINAL = { idle: 1, busy: 12 }

/** Checks that a copy of the history that ends at the even `lastIndex` enforces and continues its state. */
async function expectContinues(wal: Wal<string>, lastIndex = 12): Promise<void> {
  expect(await sequences(wal)).toEqual(lastIndex === 12 ? FINAL : { idle: 1, deleted: 2, busy: lastIndex })
  await walError(wal.append('x', { producer: { id: 'idle', sequence: 1 } }), 'WAL_DUPLICATE')
  await wal.append('x', {
    key: 'even',
    expectedVersion: lastIndex / 2,
    producer: { id: 'busy', sequence: lastIndex + 1 },
  })
  await expectIndexMatchesScan(wal)
  await wal.truncateAfter(lastIndex - 1)
  expect(await sequences(wal)).toEqual({ idle: 1, deleted: 2, busy: lastIndex - 1 })
  expect((await wal.verify()).findings).toEqual([])
}

describe.each(FORMATS)('key versions and producers (%s)', format => {
  async function setUp(firstIndex = 5) {
    const fixture = new ArchiveFixture()
    const { fs } = fixture
    const wal = await fixture.open({ format })
    await writeHistory(wal)
    await wal.truncateBefore(firstIndex, { keepHeld: false })
    /** Changes one byte of `needle` in the segment that would hold entry `index`. */
    const corrupt = (index: number, needle = `<entry ${index}>`) => {
      const { path } = wal.segments().findLast(({ firstIndex }) => firstIndex <= index)!
      const bytes = Buffer.from(fs.contents(path))
      bytes[bytes.indexOf(needle) + 1]! ^= 1
      fs.place(path, bytes)
    }
    const repair = async (strategy: 'salvage' | 'truncate-at-damage') => {
      const report = await repairWal(wal.directory, { strategy, dryRun: false, fileSystem: fs })
      return { ...report, repaired: await fixture.open({ directory: report.output }) }
    }
    return { fixture, fs, wal, corrupt, repair }
  }

  it('are preserved by copyWal(), in full, in part and when resumed', async () => {
    const { fixture, wal } = await setUp()
    const copy = await fixture.open()
    await copyWal(wal, copy, { from: 6, to: 8 })
    await expectContinues(copy, 8)
    await copyWal(wal, copy)
    await expectContinues(copy)
  })

  it('are preserved by online and offline backups', async () => {
    const { fixture, fs, wal } = await setUp()
    await wal.backup('/online')
    await backupWal(wal.directory, '/offline', { fileSystem: fs })
    for (const directory of ['/online', '/offline']) await expectContinues(await fixture.open({ directory }))
  })

  it('include the unsynced entries in a backup', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open({ format, sync: 'never' })
    await writeHistory(wal)
    await wal.append('unsynced', { key: 'even', producer: { id: 'busy', sequence: 13 } })
    const copy = await fixture.open({ directory: (await wal.backup('/backup')).directory })
    expect(await sequences(copy)).toEqual({ ...FINAL, busy: 13 })
    await copy.truncateAfter(12)
    await expectContinues(copy)
  })

  it('are restored from an archive as of the chosen index', async () => {
    const { fixture, wal, shipper } = await shippedLog({ format })
    await writeHistory(wal)
    await shipper.flush()
    await wal.truncateBefore(5, { keepHeld: false })
    await shipper.flush()
    await expectContinues(await fixture.restored())
    for (const index of [6, 8, 12]) await expectContinues(await fixture.restored({ index }), index)
  })

  it('reach the archive, including a deleteProducer() with no later entry', async () => {
    const { fixture, wal } = await setUp()
    const shipper = await fixture.ship(wal)
    await shipper.flush()
    expect(await sequences(await fixture.restored())).toEqual(FINAL)
    await wal.deleteProducer('idle')
    await shipper.flush()
    const restored = await fixture.restored()
    expect(await sequences(restored)).toEqual({ busy: 12 })
    await expectIndexMatchesScan(restored)
  })

  it('survive trimWal(), which also deletes the key tables', async () => {
    const { fixture, fs, wal } = await setUp(1)
    await wal.close()
    await trimWal(wal.directory, { before: 10, fileSystem: fs })
    expect((await fs.list(wal.directory)).filter(name => name.endsWith('.keys'))).toHaveLength(1)
    await expectContinues(await fixture.open({ directory: wal.directory }))
  })

  it('survive retention', async () => {
    const wal = await new ArchiveFixture().open({ format, retention: { maxSegments: 2 } })
    await writeHistory(wal)
    await expect.poll(() => wal.firstIndex).toBe(10)
    await expectContinues(wal)
  })

  it('keep the sequences in every kind of copy of an emptied log', async () => {
    const { fixture, wal, repair } = await setUp()
    await wal.append('x', { producer: { id: 'busy', sequence: 13 } })
    await wal.truncateBefore(14, { keepHeld: false })
    const copy = await fixture.open()
    await copyWal(wal, copy)
    await wal.backup('/backup')
    await (await fixture.ship(wal)).close()
    await wal.close()
    const logs = [
      copy,
      await fixture.open({ directory: '/backup' }),
      await fixture.restored(),
      (await repair('salvage')).repaired,
    ]
    expect(await Promise.all(logs.map(sequences))).toEqual(logs.map(() => ({ idle: 1, busy: 13 })))
  })

  it('are preserved by the repair of an intact log', async () => {
    const { wal, repair } = await setUp()
    await wal.close()
    const { repaired, warnings } = await repair('salvage')
    expect(warnings).toEqual([])
    await expectContinues(repaired)
  })

  it('are rolled back by a repair that truncates', async () => {
    const { wal, corrupt, repair } = await setUp()
    await wal.close()
    corrupt(9)
    await expectContinues((await repair('truncate-at-damage')).repaired, 8)
  })

  it('cause warnings after a salvage, and a key replay fails at a missing version', async () => {
    const { wal, corrupt, repair } = await setUp(1)
    await wal.close()
    corrupt(2)
    corrupt(7)
    const { repaired, warnings } = await repair('salvage')
    expect(warnings).toHaveLength(2)
    for (const options of [{ key: 'even' }, { key: 'odd' }, { key: 'odd', reverse: true }]) {
      expect(await walError(repaired.replay(options).toArray(), 'WAL_CORRUPT')).toMatchObject({ kind: 'gap' })
    }
    await walError(repaired.replay({ key: 'even', from: 'start' }).toArray(), 'WAL_CORRUPT')
    expect(await repaired.replay({ key: 'even', fromVersion: 2 }).toArray()).toHaveLength(5)
    expect(await sequences(repaired)).toEqual(FINAL)
    await expectIndexMatchesScan(repaired)
  })

  it('are never guessed if a producer snapshot is corrupt', async () => {
    const { fixture, fs, wal, corrupt, repair } = await setUp()
    await wal.close()
    corrupt(13, 'idle')
    expect((await verifyWal(wal.directory, { fileSystem: fs })).findings).toMatchObject([{ kind: 'corrupt' }])
    const reopened = await fixture.open({ directory: wal.directory })
    await walError(reopened.lastSequence('idle'), 'WAL_CORRUPT')
    await walError(reopened.append('x', { producer: { id: 'idle', sequence: 1 } }), 'WAL_CORRUPT')
    await reopened.close()
    const { repaired, warnings } = await repair('salvage')
    expect([await sequences(repaired), warnings.length]).toEqual([FINAL, 1])
  })

  it('are salvaged from a segment whose header is corrupt', async () => {
    const { wal, corrupt, repair } = await setUp(1)
    await wal.close()
    corrupt(10, 'text')
    await expectContinues((await repair('salvage')).repaired)
  })
})
