import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { copyWal, repairWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { findDeletedEntries } from '../../../src/file-backend/reading/deletion-search.js'
import { followWal, text, type Wal, type WalFollower } from '../../../src/index.js'
import fc from '../../helpers/fast-check.js'
import { appendKeys, versionsOf } from '../../helpers/keys.js'
import { range } from '../../helpers/log-fixture.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { ArchiveFixture, shippedLog } from '../../helpers/ship/fixture.js'
import { walError } from '../../helpers/waiting.js'
import { FORMATS } from './fixture.js'

/** In two sealed segments: 'a' is deleted, 'b' starts at version 2, and 'c' is untouched. */
async function writeDeletions(wal: Wal<string>): Promise<void> {
  await wal.append('<first>', { key: 'a' })
  await appendKeys(wal, 'bac')
  await wal.rotate()
  await wal.append('snapshot', {
    key: 'b',
    deletes: 'earlier',
    headers: { h: '1' },
    producer: { id: 'p', sequence: 1 },
  })
  await wal.append('later', { key: 'b' })
  await wal.deleteKey('a', 'erased')
  await wal.rotate()
}

async function expectDeletions(wal: WalFollower<string>): Promise<void> {
  expect([await versionsOf(wal), await versionsOf(wal, { key: 'b' })]).toEqual([[], [2, 3]])
  expect([await wal.versions('a'), await wal.keys().toArray()]).toEqual([{ first: 4, last: 3 }, ['b', 'c']])
}

async function deletedIndexes(wal: Wal<string>, lastIndex = wal.lastIndex): Promise<number[]> {
  const { keyIndex } = internalsOf(wal)!.log as FileLog<string, string>
  const deleted = await findDeletedEntries({ keyIndex, log: wal }, { firstIndex: wal.firstIndex, lastIndex })
  const indexes = range(1, wal.lastIndex).filter(index => deleted.has(index))
  expect(deleted.countIn({ firstIndex: 1, lastIndex: 100_000 })).toBe(indexes.length)
  return indexes
}

const follow = (fileSystem: SimulatedFileSystem, path = directory) =>
  followWal(path, { fileSystem, encoding: text(), pollIntervalMs: 2 })

describe.each(FORMATS)('deletions (%s)', format => {
  it('are kept by copyWal(), a backup and a restore, unless that is of an earlier index', async () => {
    const { fixture, wal, shipper } = await shippedLog({ format })
    await writeDeletions(wal)
    await shipper.flush()
    const copy = await fixture.open()
    await copyWal(wal, copy, { to: 5 })
    await copyWal(wal, copy)
    const backup = await fixture.open({ directory: (await wal.backup('/backup')).directory })
    for (const log of [copy, backup, await fixture.restored()]) {
      await expectDeletions(log)
      expect((await log.verify()).findings).toEqual([])
    }
    expect(await versionsOf(await fixture.restored({ index: 6 }))).toEqual([1, 2])
  })

  it('are kept by a repair, and a lost entry that was deleted is no gap in its key', async () => {
    const fixture = new ArchiveFixture()
    const { fs } = fixture
    const wal = await fixture.open({ format })
    await writeDeletions(wal)
    const { path } = wal.segments()[0]!
    await wal.close()
    const bytes = Buffer.from(fs.contents(path))
    bytes[bytes.indexOf('<first>') + 1]! ^= 1
    fs.place(path, bytes)
    const { output } = await repairWal(wal.directory, { strategy: 'salvage', dryRun: false, fileSystem: fs })
    await expectDeletions(await fixture.open({ directory: output }))
  })

  it('end the key tail of a follower', async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openLog(fs, { format })
    await appendKeys(wal, 'c')
    await using follower = await follow(fs)
    const tail = follower.tail({ key: 'c' })
    await tail.next()
    await Promise.all([walError(tail.next(), 'WAL_TRUNCATED'), wal.deleteKey('c', 'erased')])
    expect(await follower.versions('c')).toEqual({ first: 3, last: 2 })
  })
})

it('a key table never hides or invents a deletion, whichever byte is corrupt', async () => {
  const fs = new SimulatedFileSystem()
  {
    await using wal = await openLog(fs, { reserveBytes: 0 })
    await writeDeletions(wal)
  }
  const name = (await fs.list(directory)).filter(name => name.endsWith('.keys')).sort()[1]
  const path = `${directory}/${name}`
  const intact = Buffer.from(fs.contents(path))
  for (let offset = 0; offset <= intact.length; offset++) {
    fs.place(
      path,
      intact.map((byte, at) => (at === offset ? ~byte : byte)),
    )
    await using follower = await follow(fs)
    await expectDeletions(follower)
  }
})

it('a deletion does not apply to the versions after a restart of the key, in a log that has both', async () => {
  await using wal = await openLog(new SimulatedFileSystem())
  const log = internalsOf(wal)!.log as FileLog<string, string>
  const entries = [1, 2, 3, 1, 2].map(version => ({
    data: 'x',
    key: 'a',
    version,
    firstVersion: version === 3 ? 4 : undefined,
  }))
  await log.appendBatch(entries, { verbatim: true })
  expect([await versionsOf(wal), await versionsOf(wal, { reverse: true })]).toEqual([
    [1, 2],
    [2, 1],
  ])
  expect([await wal.versions('a'), await wal.keys().toArray()]).toEqual([{ first: 1, last: 2 }, ['a']])
  expect([await deletedIndexes(wal), await wal.firstLiveIndex()]).toEqual([[1, 2], 1])
  await wal.append('x', { key: 'a', deletes: 'earlier' })
  expect([await versionsOf(wal), await deletedIndexes(wal)]).toEqual([[3], [1, 2, 3, 4, 5]])
})

it.each([false, true])('a key is read from its last restart in the range (rotated: %s)', async rotates => {
  await using wal = await openLog(new SimulatedFileSystem())
  const log = internalsOf(wal)!.log as FileLog<string, string>
  for (const version of [1, 2, 3, 1, 2]) {
    const entry = { data: 'x', key: 'a', version }
    await log.appendBatch([entry], { verbatim: true })
    if (rotates) await wal.rotate()
  }
  expect(await versionsOf(wal, { from: 2 })).toEqual([1, 2])
  expect(await versionsOf(wal, { from: 2, reverse: true })).toEqual([2, 1])
  expect(await versionsOf(wal, { to: 3 })).toEqual([1, 2, 3])
  expect(await wal.replay({ keyPrefix: 'a' }).toArray()).toHaveLength(5)
})

it('firstLiveIndex() makes the deletions durable', async () => {
  await using wal = await openLog(new SimulatedFileSystem(), { sync: 'never' })
  await wal.deleteKey('a', 'erased')
  expect([wal.durableIndex, await wal.firstLiveIndex(), wal.durableIndex]).toEqual([0, 2, 1])
})

it('findDeletedEntries() lists the entries that a later entry hides', async () => {
  const step = fc.tuple(
    fc.constantFrom('a', 'b'),
    fc.constantFrom(undefined, undefined, 'key', 'earlier'),
    fc.boolean(),
  )
  const property = fc.asyncProperty(fc.array(step, { minLength: 5, maxLength: 20 }), fc.nat(3), async (steps, back) => {
    await using wal = await openLog(new SimulatedFileSystem(), { reserveBytes: 0 })
    for (const [key, deletes, rotates] of steps) {
      await wal.append('x', { key, deletes })
      if (rotates) await wal.rotate()
    }
    const to = wal.lastIndex - back
    const entries = await wal.replay({ to }).toArray()
    const hidden = entries.filter(({ index, key, version }) =>
      entries.slice(index).some(later => later.key === key && version! < (later.firstVersion ?? 0)),
    )
    expect(await deletedIndexes(wal, to)).toEqual(hidden.map(entry => entry.index))
  })
  await fc.assert(property, { numRuns: 40 })
})

it.each([1, 32, 63, 64])('a key read fails if the entries after its first %i are deleted and erased', async count => {
  await using wal = await openLog(new SimulatedFileSystem())
  await appendKeys(wal, 'a'.repeat(200))
  const cursors = [false, true].map(reverse => wal.replay({ key: 'a', reverse, chunkMaxEntries: 1 }))
  for (const cursor of cursors) for (let i = 0; i < count; i++) await cursor.next()
  await wal.deleteKey('a', 'erased')
  await wal.compact()
  for (const cursor of cursors) expect(await walError(cursor.next(), 'WAL_TRUNCATED')).toMatchObject({ actual: 202 })
  await wal.append('new', { key: 'a' })
  await wal.compact()
  await walError(wal.tail({ key: 'a', from: 2 }).next(), 'WAL_TRUNCATED')
  expect([await versionsOf(wal), await wal.versions('a')]).toEqual([[202], { first: 202, last: 202 }])
  expect(await wal.firstLiveIndex()).toBe(202)
})
