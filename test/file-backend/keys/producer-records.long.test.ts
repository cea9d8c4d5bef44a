import { describe, expect, it } from 'vitest'
import type { LogBackend } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import { backupWal, copyWal, repairWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, json, text, type Wal } from '../../../src/index.js'
import { collectData, range } from '../../helpers/log-fixture.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { ArchiveFixture, shippedLog } from '../../helpers/ship/fixture.js'
import { walError } from '../../helpers/waiting.js'
import { FORMATS, sequences } from './fixture.js'

const advance = (wal: Wal<string>, sequence: number, id = 'p') => wal.appendBatch([], { producer: { id, sequence } })

describe.each(FORMATS)('producer records (%s)', format => {
  it('start neither a segment nor an epoch', async () => {
    await using wal = await openLog(undefined, { format })
    const { history } = internalsOf(wal)!
    await wal.append('before the first producer')
    for (let i = 0; i < 3; i++) {
      await wal.append('row', { producer: { id: 'import', sequence: 1 } })
      await wal.deleteProducer('import')
      await advance(wal, i)
    }
    expect([wal.segments().map(({ id }) => id), history.epochs.length]).toEqual([[1], 1])
  })

  it('are skipped by every kind of read', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { format, rotation: { maxEntries: 300 } })
    const data = range(1, 400).map(String)
    await Promise.all(
      data.flatMap((one, i) => [advance(wal, 2 * i), advance(wal, 2 * i + 1), wal.append(one, { key: 'a' })]),
    )
    await advance(wal, 1000)
    await wal.close()
    await using reopened = await openLog(fs)
    expect(reopened.recoveryReport.clean).toBe(true)
    expect(await collectData(reopened.replay({ from: 20, to: 23 }))).toEqual(data.slice(19, 23))
    expect(range(1, 400).map(index => reopened.getSync(index).data)).toEqual(data)
    expect(await collectData(reopened.replay())).toEqual(data)
    expect(await collectData(reopened.replay({ key: 'a', reverse: true }))).toEqual(data.toReversed())
    expect((await reopened.verify()).findings).toEqual([])
  })

  it('do not grow a log without entries beyond its segment size', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, { format, segmentMaxBytes: 4096 })
    await wal.append('only entry')
    for (let sequence = 1; sequence <= 400; sequence++) {
      await advance(wal, sequence)
      if (sequence > 200 && sequence % 10 === 0) await wal.rotate()
      expect(wal.stats().usedBytes).toBeLessThan(24_000)
    }
    await wal.close()
    await using reopened = await openLog(fs)
    expect([await sequences(reopened), await collectData(reopened.replay())]).toEqual([{ p: 400 }, ['only entry']])
  })

  it('follow the sync policy, except for deleteProducer(), which is always durable', async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openLog(fs, { format, sync: 'never' })
    const recover = async (image: SimulatedFileSystem) => {
      await using recovered = await openLog(image)
      return await sequences(recovered)
    }
    const afterPowerLoss = () => Promise.all(range(1, 8).map(seed => recover(fs.crashImage({ seed }))))
    await advance(wal, 1)
    await wal.sync()
    expect(await afterPowerLoss()).toEqual(Array(8).fill({ p: 1 }))
    await advance(wal, 2)
    expect(await afterPowerLoss()).toContainEqual({ p: 1 })
    expect(await recover(fs.killImage({ seed: 0 }))).toEqual({ p: 2 })
    await wal.deleteProducer('p')
    expect(await afterPowerLoss()).toEqual(Array(8).fill({}))
  })

  it('leave no segments behind in a crash loop', async () => {
    let fs = new SimulatedFileSystem()
    for (let sequence = 1; sequence <= 5; sequence++) {
      const wal = await openLog(fs, { format })
      expect([wal.segments().length, await wal.lastSequence('p')]).toEqual([1, BigInt(sequence - 1) || undefined])
      await advance(wal, sequence)
      await advance(wal, sequence, 'other')
      fs = fs.killImage({ seed: 0 })
      await wal.close()
    }
  })

  it('reach followers once they are durable, also in a segment without entries', async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openLog(fs, { format, sync: 'never' })
    const follow = (fileSystem = fs) => followWal(directory, { fileSystem, encoding: text(), pollIntervalMs: 2 })
    await using follower = await follow()
    await advance(wal, 1)
    await wal.sync()
    await expect.poll(() => sequences(follower)).toEqual({ p: 1 })
    await advance(wal, 2)
    await using late = await follow()
    expect(await sequences(late)).toEqual({ p: 1 })
    await using afterKill = await follow(fs.killImage({ seed: 0 }))
    expect(await sequences(afterKill)).toEqual({ p: 2 })
  })

  it.each([0, 2])('are in every kind of copy of a first segment with %i entries', async count => {
    const { fixture, wal, shipper } = await shippedLog({ format, sync: 'never' })
    const { fs } = fixture
    await advance(wal, 1, 'deleted')
    await wal.appendBatch(Array(count).fill('entry'))
    await shipper.flush()
    await wal.deleteProducer('deleted')
    await advance(wal, 7)
    await shipper.flush()
    const copy = await fixture.open()
    await copyWal(wal, copy)
    await wal.backup('/online')
    await backupWal(wal.directory, '/offline', { fileSystem: fs })
    const logs = [copy, await fixture.restored()]
    await wal.append('later')
    await shipper.flush()
    logs.push(await fixture.restored({ index: count }))
    await wal.truncateAfter(count)
    await wal.close()
    const { output } = await repairWal(wal.directory, { strategy: 'salvage', dryRun: false, fileSystem: fs })
    for (const directory of ['/online', '/offline', output]) logs.push(await fixture.open({ directory }))
    for (const log of logs) {
      expect(await sequences(log)).toEqual({ p: 7 })
      await walError(log.append('x', { producer: { id: 'p', sequence: 7 } }), 'WAL_MISMATCH')
      await log.append('x')
      await log.rotate()
      expect([await sequences(log), (await log.verify()).findings]).toEqual([{ p: 7 }, []])
    }
  })

  it('are not shipped before they are durable', async () => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open({ format, sync: 'never' })
    await advance(wal, 1)
    await wal.sync()
    await advance(wal, 2)
    await fixture.ship(wal)
    expect(await sequences(await fixture.restored())).toEqual({ p: 1 })
  })

  it.each(['salvage', 'truncate-at-damage'] as const)(
    'are dropped with the lost entries before them (%s)',
    async strategy => {
      const fixture = new ArchiveFixture()
      const { fs } = fixture
      const wal = await fixture.open({ format })
      for (const index of [1, 2, 3]) {
        await wal.append(`<entry ${index}>`)
        await advance(wal, index)
      }
      await wal.close()
      const { path } = wal.segments()[0]!
      const bytes = Buffer.from(fs.contents(path))
      bytes[bytes.indexOf('<entry 3>') + 1]! ^= 1
      fs.place(path, bytes)
      const { output } = await repairWal(wal.directory, { strategy, dryRun: false, fileSystem: fs })
      const repaired = await fixture.open({ directory: output })
      expect([repaired.lastIndex, await sequences(repaired)]).toEqual([2, { p: 2 }])
      await repaired.truncateAfter(1)
      expect(await sequences(repaired)).toEqual({ p: 1 })
    },
  )

  it('are never skipped if they are corrupt', async () => {
    const fixture = new ArchiveFixture()
    const { fs } = fixture
    const wal = await fixture.open({ format })
    await advance(wal, 1, '<lost>')
    await wal.append('entry')
    await wal.close()
    const { path } = wal.segments()[0]!
    const bytes = Buffer.from(fs.contents(path))
    bytes[bytes.indexOf('<lost>') + 1]! ^= 1
    fs.place(path, bytes)
    const reopened = await fixture.open({ directory: wal.directory })
    await walError(reopened.producers(), 'WAL_CORRUPT')
    await reopened.close()
    const { warnings, lostRanges } = await repairWal(wal.directory, { strategy: 'salvage', fileSystem: fs })
    expect([lostRanges, warnings]).toEqual([[], [expect.stringContaining('Producer sequences may be missing')]])
  })
})

it('copyWal() keeps the checksum of a batch only between equal encodings', async () => {
  const backendOf = (wal: object) => internalsOf(wal)!.log as LogBackend<string, string>
  await using wal = await openLog()
  for (const id of ['removed', 'copied'])
    await backendOf(wal).appendBatch([{ data: 'entry' }], { producer: { id, sequence: 1, batchChecksum: 7 } })
  await wal.truncateBefore(2)
  await using same = await openLog()
  await using other = await openLog(undefined, { encoding: json<string>() })
  const checksumsIn = async (copy: Wal<string>) => {
    await copyWal(wal, copy)
    return Array.from(backendOf(copy).keyIndex.producersAt(2).values(), state => state.batchChecksum)
  }
  expect(await checksumsIn(same)).toEqual([7, 7])
  expect(await checksumsIn(other)).toEqual([undefined, undefined])
})
