import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { CheckpointDirectory } from '../../../src/checkpoints/checkpoint-directory.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { Wal } from '../../../src/common/types/log.js'
import { HOLD_PATIENCE_MS } from '../../../src/engine/holds.js'
import { inspectWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import type { Progress } from '../../../src/index.js'
import { NEW_KEY_TABLE_NAME } from '../../../src/segments/model/name.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { extendTimers } from '../../helpers/extend-timers.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { segmentsIn } from '../../helpers/small-log.js'
import { turns } from '../../helpers/waiting.js'
import { filesIn, filesWith, fill, indexesOf, LIVE } from './fixture.js'

const track = closeAfterEach(() => undefined)

async function deletedLog(options: LogOptions & { encoding?: undefined } = {}) {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, options))
  await fill(wal)
  await wal.deleteKey('gone', 'tombstone')
  return { fs, wal }
}

describe('compact()', () => {
  it.each([
    ['finishes', undefined],
    ['is stopped', () => expect.unreachable('stopped')],
  ])('writes the key table of the segment that it seals once if it %s', async (_name, onProgress) => {
    const fs = new SimulatedFileSystem()
    const counting = new CountingFileSystem(fs)
    const wal = await openLog(counting.fileSystem)
    await wal.append('SECRET', { key: 'gone' })
    await wal.deleteKey('gone', 'tombstone')

    const compacting = wal.compact({ onProgress })
    await (onProgress ? expect(compacting).rejects.toThrow('stopped') : compacting)
    await wal.close()
    expect(counting.calls(RegExp(`^rename ${NEW_KEY_TABLE_NAME}`))).toBe(1)
  })

  it('removes deleted payloads and headers from every file, and changes nothing else', async () => {
    const { fs, wal } = await deletedLog()
    const before = await wal.replay().toArray()
    const id = await wal.entryId(12)
    expect(await filesWith(fs)).toHaveLength(3)
    const progress: Progress[] = []
    expect(await wal.compact({ onProgress: one => progress.push(one) })).toEqual({
      compactedIndex: 13,
      erasedEntries: 6,
      rewrittenSegments: 3,
      heldBy: [],
      archiveKeepsErased: false,
      durationMs: expect.any(Number),
    })
    expect(progress.at(-1)!.done).toBe(progress[0]!.total)
    expect(await filesWith(fs)).toEqual([])
    await wal.close()
    const reopened = track(await openLog(fs))
    expect(await reopened.replay().toArray()).toEqual(before.filter(({ index }) => LIVE.includes(index)))
    expect(await reopened.entryId(12)).toBe(id)
    expect(await reopened.versions('gone')).toEqual({ first: 8, last: 7 })
    expect(await reopened.verify()).toMatchObject({ ok: true, entries: 13 })
    expect(await inspectWal(directory, { fileSystem: fs })).toMatchObject({ compactedIndex: 13 })
  })

  it('rewrites only segments that have something new to erase', async () => {
    const { wal } = await deletedLog()
    await wal.append('summary 1', { key: 'kept', deletes: 'earlier' })
    await wal.rotate()
    await wal.append('summary 2', { key: 'kept', deletes: 'earlier' })
    await wal.compact()
    expect(await wal.compact()).toMatchObject({ rewrittenSegments: 0 })
    await wal.append('summary 3', { key: 'kept', deletes: 'earlier' })
    expect(await wal.compact()).toMatchObject({ rewrittenSegments: 1, erasedEntries: 1 })
  })

  it('erases a superseded deletion but keeps it in force', async () => {
    const { fs, wal } = await deletedLog()
    await wal.append('SECRET again', { key: 'gone' })
    await wal.deleteKey('gone', 'second')
    await wal.compact()
    expect([await filesWith(fs), await filesWith(fs, 'tombstone')]).toEqual([[], []])
    await wal.truncateAfter(13)
    expect(await wal.versions('gone')).toEqual({ first: 8, last: 7 })
  })

  it('keeps the sequence of a producer whose last entry is erased', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.append('SECRET', { key: 'gone', producer: { id: 'source', sequence: 5 } })
    await wal.append('later', { key: 'other' })
    await wal.deleteKey('gone', 'tombstone')
    await wal.compact()
    // The state is then read from the stub, and not from the next segment's snapshot.
    await wal.truncateAfter(2)
    await wal.close()
    expect(await track(await openLog(fs)).producers()).toMatchObject([{ id: 'source', sequence: 5n }])
  })

  it('syncs a deletion before it erases anything', async () => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs, { sync: 'never' }))
    await wal.append('SECRET', { key: 'gone' })
    await wal.rotate()
    void wal.deleteKey('gone', 'tombstone')
    expect(await wal.compact()).toMatchObject({ compactedIndex: 2, erasedEntries: 1 })
    expect(wal.durableIndex).toBe(2)
  })

  it('does not count the rotation that it forces toward maxSegments', async () => {
    const fs = new SimulatedFileSystem()
    const options = { retention: { maxSegments: 2 } }
    let wal = await openLog(fs, options)
    for (let i = 0; i < 5; i++) {
      await wal.append('SECRET', { key: `key ${i}` })
      await wal.deleteKey(`key ${i}`, 'tombstone')
      await wal.compact()
      await wal.close()
      wal = track(await openLog(fs, options))
    }
    await wal.append('last')
    await wal.rotate()
    await wal.compact()
    expect([wal.firstIndex, wal.segments().length]).toEqual([1, 7])
  })

  it('rejects on NDJSON and points to walrus-wal copy', async () => {
    const { wal } = await deletedLog({ format: 'ndjson' })
    await expect(wal.compact()).rejects.toMatchObject({
      code: 'WAL_UNSUPPORTED',
      message: expect.stringContaining('walrus-wal copy'),
    })
  })

  it('validates its options', async () => {
    const { wal } = await deletedLog()
    await expect(wal.compact({ upTo: -1 })).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    await expect(wal.compact({ upto: 1 } as never)).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
  })
})

describe('holds', () => {
  it('stops at a stored checkpoint and names the consumer, also without retention', async () => {
    const { fs, wal: first } = await deletedLog()
    await first.consumer('search').checkpoint(5)
    await first.consumer('current').checkpoint(13)
    await first.close()
    const wal = track(await openLog(fs))
    expect(await wal.compact()).toMatchObject({ compactedIndex: 5, erasedEntries: 0, heldBy: ["consumer 'search'"] })
    await wal.consumer('search').checkpoint(13)
    await wal.append('not a deletion')
    expect(await wal.compact()).toMatchObject({ compactedIndex: 13, erasedEntries: 6, heldBy: [] })
  })

  it('stores the first checkpoint of a listed consumer, and so erases what it has processed', async () => {
    // A machine that stalls must not use up the time for which compact() waits for the write.
    using _timers = extendTimers(delayMs => delayMs === HOLD_PATIENCE_MS)
    const { wal } = await deletedLog({ retention: { maxBytes: 1 << 30, holdForConsumers: ['search'] } })
    const { store } = CheckpointDirectory.prototype
    // As on a real disk, the write is still in flight when the consumer has caught up.
    const slowStore = vi.spyOn(CheckpointDirectory.prototype, 'store').mockImplementation(async function (
      this: CheckpointDirectory,
      ...args
    ) {
      await turns(200)
      return store.apply(this, args)
    })
    onTestFinished(() => slowStore.mockRestore())

    void wal.consumer('search').run(() => {})
    await wal.waitForProcessed('search', wal.lastIndex)
    expect(await wal.compact()).toMatchObject({ erasedEntries: 6, heldBy: [] })
  })

  it('lets upTo override a hold, after which the consumer skips the erased entries', async () => {
    const { wal } = await deletedLog()
    const consumer = wal.consumer('search')
    await consumer.checkpoint(4)
    expect(await wal.compact({ upTo: 12 })).toMatchObject({ compactedIndex: 12, erasedEntries: 0 })
    expect(await wal.compact({ upTo: 1000 })).toMatchObject({ compactedIndex: 13, erasedEntries: 6, heldBy: [] })
    const seen: number[] = []
    void consumer.run(entries => void seen.push(...entries.map(({ index }) => index)))
    await consumer.waitForProcessed(13)
    expect(seen).toEqual([6, 8, 10, 12, 13])
  })

  it('reports a shipper that lags or whose archive keeps erased entries', async () => {
    const { fs, wal } = await deletedLog()
    await wal.truncateBefore(2, { keepHeld: false })
    internalsOf(wal)!.log.retention!.hold({
      name: 'archive',
      kind: 'running-shipper',
      keepsErased: true,
      heldFrom: () => 1,
    })
    expect(await wal.compact()).toMatchObject({ compactedIndex: 0, heldBy: ['a shipper'], archiveKeepsErased: true })
    expect(await filesWith(fs, 'SECRET 1')).toHaveLength(1)
  })
})

describe('bytes outside the log', () => {
  it.each([
    ['in a sealed segment', 4],
    ['in the active segment', 12],
  ])('erases what truncateBefore() left %s', async (_, index) => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await fill(wal)
    await wal.truncateBefore(index)
    await wal.compact()
    expect(await filesWith(fs, `SECRET ${index / 2}`)).toEqual([])
    expect(await indexesOf(wal)).toHaveLength(13 - index)
    expect(await wal.compact()).toMatchObject({ rewrittenSegments: 0 })
  })

  it.each([
    ['within the last commit', false],
    ['in later commits', true],
  ])('erases what truncateAfter() left %s', async (_, hasLaterCommit) => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await wal.appendBatch(['public', 'SECRET 1'])
    if (hasLaterCommit) await wal.append('SECRET 2')
    await wal.compact()
    await wal.truncateAfter(1)
    await wal.append('public too')
    expect(await wal.compact()).toMatchObject({ erasedEntries: hasLaterCommit ? 2 : 1 })
    expect(await filesWith(fs)).toEqual([])
    expect(await wal.compact()).toMatchObject({ rewrittenSegments: 0 })
    expect([await indexesOf(wal), (await wal.verify()).ok]).toEqual([[1, 2], true])
  })

  it.each([
    ['a segment of the log', true],
    ['a segment that recovery replaced', false],
  ])('removes a torn write from %s', async (_, hasEarlierEntry) => {
    const disk = new SimulatedFileSystem()
    const first = track(await openLog(disk, { dsync: false }))
    if (hasEarlierEntry) await first.append('public')
    await internalsOf(first)!.log.writer!.syncCommitted()
    await first.close()
    track(await openLog(disk))
    const fs = disk.killImage({ seed: 1 })
    const [path] = await segmentsIn(fs)
    fs.place(path!, Buffer.concat([fs.contents(path!), Buffer.from('a torn SECRET write')]))
    const wal = track(await openLog(fs))
    expect(wal.recoveryReport.tornSegmentPath).toBe(path)
    await wal.compact()
    expect(await filesWith(fs)).toEqual([])
    expect([await indexesOf(wal), (await wal.verify()).ok]).toEqual([hasEarlierEntry ? [1] : [], true])
  })

  it('erases the originals of entries that recovery copied to a new segment', async () => {
    const disk = new SimulatedFileSystem()
    const first = track(await openLog(disk, { sync: 'never' }))
    await first.append('public')
    await first.sync()
    await first.append('SECRET', { key: 'gone' })
    const fs = disk.killImage({ seed: 1 })
    const wal = track(await openLog(fs))
    await wal.deleteKey('gone', 'tombstone')
    expect(await filesWith(fs)).toHaveLength(2)
    await wal.compact()
    expect(await filesWith(fs)).toEqual([])
  })

  it('leaves no key of a truncated entry in a key table', async () => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await wal.append('first', { key: 'SECRET key' })
    await wal.append('second', { key: 'kept' })
    await wal.rotate()
    await wal.truncateBefore(2)
    await wal.compact()
    expect([...(await filesIn(fs)).keys()].filter(name => name.endsWith('.keys'))).toHaveLength(1)
    expect(await filesWith(fs)).toEqual([])
  })
})

describe('tail truncation after compact()', () => {
  /** The format allows a deletion that keeps some earlier versions, although `deletes` cannot request one. */
  async function appendDeletion(wal: Wal<string>, firstVersion: number): Promise<void> {
    const entry = { data: 'summary', key: 'kept', version: (await wal.version('kept')) + 1, firstVersion }
    await (internalsOf(wal)!.log as FileLog<string, string>).appendBatch([entry], { verbatim: true })
  }

  it.each(['truncateAfter', 'reset'] as const)('applies a deletion that reuses an index after %s()', async call => {
    const { fs, wal } = await deletedLog()
    await wal.compact()
    await (call === 'reset' ? wal.reset(3) : wal.truncateAfter(2))
    await wal.append('SECRET', { key: 'new' })
    await wal.deleteKey('new', 'tombstone')
    expect(await wal.compact()).toMatchObject({ compactedIndex: 4 })
    expect(await filesWith(fs)).toEqual([])
  })

  it('reports the erased versions of a key whose deletion was truncated', async () => {
    const { wal } = await deletedLog()
    await appendDeletion(wal, 4)
    await wal.compact()
    await wal.truncateAfter(13)
    await expect(wal.replay({ key: 'kept' }).toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    expect(await indexesOf(wal, { key: 'kept', from: 'start' })).toEqual([8, 10, 12])
  })

  it('reports a superseded deletion that becomes the oldest version again', async () => {
    const { wal } = await deletedLog()
    await wal.append('summary 1', { key: 'kept', deletes: 'earlier' })
    await wal.append('event', { key: 'kept' })
    await appendDeletion(wal, 8)
    await wal.compact()
    await wal.truncateAfter(15)
    for (const reverse of [false, true]) {
      await expect(wal.replay({ key: 'kept', reverse }).toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
      expect(await indexesOf(wal, { key: 'kept', from: 'start', reverse })).toEqual([15])
    }
  })
})
