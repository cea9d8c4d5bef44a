import { describe, expect, it } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'
import { openWal } from '../../../src/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { flipBit, segmentsIn } from '../../helpers/small-log.js'
import { turns, walError } from '../../helpers/waiting.js'
import { filesWith, fill, indexesOf, isTemporary, isTemporarySync, LIVE, stopAt } from './fixture.js'

const track = closeAfterEach(() => undefined)

async function deletedLog() {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await fill(wal)
  await wal.deleteKey('gone', 'tombstone')
  return { fs, wal }
}

const hasTemporary = async (fs: SimulatedFileSystem) => (await fs.list(directory)).includes('compact.tmp')

describe('during a rewrite', () => {
  it('appends continue', async () => {
    const { fs, wal } = await deletedLog()
    const gate = stopAt(fs, isTemporarySync)
    const compacting = wal.compact()
    await gate.reached
    await wal.append('meanwhile', { key: 'kept', expectedVersion: 6 })
    gate.release()
    expect(await compacting).toMatchObject({ compactedIndex: 13 })
    expect(await indexesOf(wal)).toEqual([...LIVE, 14])
  })

  it('a truncation of the deletion keeps its entries', async () => {
    const { fs, wal } = await deletedLog()
    const gate = stopAt(fs, isTemporarySync)
    const failed = walError(wal.compact(), 'WAL_TRUNCATED')
    await gate.reached
    await wal.truncateAfter(12)
    gate.release()
    expect(await failed).toMatchObject({ lost: 'after', firstIndex: 13 })
    expect(await wal.compact()).toMatchObject({ compactedIndex: 12 })
    expect(await indexesOf(wal, { key: 'gone' })).toEqual([1, 3, 5, 7, 9, 11])
  })

  it('a truncation that removes nothing lets the compaction finish', async () => {
    const { fs, wal } = await deletedLog()
    const gate = stopAt(fs, isTemporarySync)
    const compacting = wal.compact()
    await gate.reached
    await wal.truncateAfter(wal.lastIndex)
    await wal.truncateBefore(wal.lastIndex + 1)
    await wal.reset(2)
    await wal.append('new')
    gate.release()
    expect(await compacting).toMatchObject({ compactedIndex: 2 })
    expect(await indexesOf(wal)).toEqual([2])
  })

  it('a deleted segment does not come back', async () => {
    const { fs, wal } = await deletedLog()
    const gate = stopAt(fs, isTemporarySync)
    const compacting = wal.compact()
    await gate.reached
    await wal.truncateBefore(5)
    gate.release()
    expect(await compacting).toMatchObject({ rewrittenSegments: 2 })
    expect([(await segmentsIn(fs)).length, await filesWith(fs)]).toEqual([3, []])
  })

  it('a replaced source file discards the rewrite', async () => {
    const { fs, wal } = await deletedLog()
    const [path] = await segmentsIn(fs)
    const gate = stopAt(fs, isTemporarySync)
    const compacting = wal.compact()
    await gate.reached
    fs.place('/restored', fs.contents(path!))
    await fs.rename('/restored', path!)
    let created = 0
    fs.onOperation = operation => void (created += Number(operation.kind === 'create' && isTemporary(operation)))
    gate.release()
    await compacting
    expect([created, await filesWith(fs)]).toEqual([3, []])
  })

  it('a backup from before the deletion delays the rename', async () => {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    await fill(wal)
    const gate = stopAt(fs, ({ kind, path }) => kind === 'write' && path.startsWith('/backup') && path.endsWith('.wal'))
    const backup = wal.backup('/backup')
    await gate.reached
    await wal.deleteKey('gone', 'tombstone')
    const compacting = wal.compact()
    for (let i = 0; i < 200; i++) await nextTurn()
    expect(await filesWith(fs)).toHaveLength(3)
    gate.release()
    await Promise.all([backup, compacting])
    expect(await indexesOf(track(await openLog(fs, { directory: '/backup' })))).toHaveLength(12)
    expect(await filesWith(fs)).toEqual([])
  })

  it('a second call waits, and can be aborted while it does', async () => {
    const { fs, wal } = await deletedLog()
    const gate = stopAt(fs, isTemporarySync)
    const controller = new AbortController()
    const calls = [wal.compact(), wal.compact({ signal: controller.signal }), wal.compact()]
    await gate.reached
    controller.abort('stop')
    await expect(calls[1]).rejects.toBe('stop')
    gate.release()
    expect([(await calls[0]!).erasedEntries, (await calls[2]!).erasedEntries]).toEqual([6, 0])
  })

  it('close() rejects the call and waits for its temporary file to be removed', async () => {
    const { fs, wal } = await deletedLog()
    const gate = stopAt(fs, isTemporarySync)
    const compacting = wal.compact().catch(error => error.code)
    await gate.reached
    const closing = wal.close()
    for (let i = 0; i < 20; i++) await nextTurn()
    gate.release()
    await closing
    expect([await hasTemporary(fs), fs.openFiles, await compacting]).toEqual([false, 0, 'WAL_CLOSED'])
    await expect(wal.compact()).rejects.toMatchObject({ code: 'WAL_CLOSED' })
  })
})

describe('an interrupted compaction is completed by the next call', () => {
  async function expectCompletes({ fs, wal }: Awaited<ReturnType<typeof deletedLog>>) {
    expect([await hasTemporary(fs), wal.status]).toEqual([false, 'open'])
    await wal.compact()
    expect([await indexesOf(wal), await filesWith(fs)]).toEqual([LIVE, []])
  }

  it('after an abort', async () => {
    const log = await deletedLog()
    const controller = new AbortController()
    const onProgress = ({ done, total }: { done: number; total: number }) =>
      void (done > total / 2 && controller.abort('stop'))
    await expect(log.wal.compact({ signal: controller.signal, onProgress })).rejects.toBe('stop')
    expect(await filesWith(log.fs)).toHaveLength(2)
    await expectCompletes(log)
  })

  it('after an exception from onProgress', async () => {
    const log = await deletedLog()
    const error = new Error('from the callback')
    const onProgress = () => {
      throw error
    }
    await expect(log.wal.compact({ onProgress })).rejects.toBe(error)
    await expectCompletes(log)
  })

  it.each(['create', 'write', 'sync', 'rename'] as const)('after ENOSPC from %s', async kind => {
    const log = await deletedLog()
    log.fs.failNth(1, { error: 'ENOSPC', filter: operation => operation.kind === kind && isTemporary(operation) })
    await expect(log.wal.compact()).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
    await expectCompletes(log)
  })

  it('after a rename was denied', async () => {
    const log = await deletedLog()
    log.fs.failNth(1, { error: 'EACCES', filter: operation => operation.kind === 'rename' && isTemporary(operation) })
    await expect(log.wal.compact()).rejects.toMatchObject({ code: 'WAL_IO' })
    await expectCompletes(log)
  })

  it('after it stopped short of filling the disk', async () => {
    const log = await deletedLog()
    await log.wal.rotate()
    await log.wal.compact({ upTo: 0 })
    log.fs.capacityBytes = log.fs.usedBytes + 8192
    await expect(log.wal.compact()).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
    log.fs.capacityBytes = Infinity
    await expectCompletes(log)
  })

  it('after its copy was corrupted on the way to the disk', async () => {
    const log = await deletedLog()
    const gate = stopAt(log.fs, operation => operation.kind === 'open' && isTemporary(operation))
    const compacting = log.wal.compact()
    await gate.reached
    flipBit(log.fs, `${directory}/compact.tmp`, 4096 + 90)
    gate.release()
    await expect(compacting).rejects.toMatchObject({ code: 'WAL_IO' })
    await expectCompletes(log)
  })
})

it.each([
  ['repeats the erasure', true],
  ['stores no key table that hides the old file', false],
])('%s after a failed directory fsync and a restart', async (_, compacts) => {
  for (let seed = 0; seed < 4; seed++) {
    // Only one segment is rewritten. A later rename of the same temporary file would persist the failed one.
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs)
    await wal.append('SECRET', { key: 'gone' })
    await wal.append('public', { key: 'kept' })
    await wal.rotate()
    await wal.deleteKey('gone', 'tombstone')
    fs.onOperation = operation => {
      if (operation.kind !== 'rename' || !isTemporary(operation)) return
      fs.onOperation = undefined
      fs.failNth(1, { filter: ({ kind }) => kind === 'syncDirectory' })
    }
    await walError(wal.compact(), 'WAL_FAILED')
    await wal.close()

    const restarted = await openLog(fs)
    if (compacts) await restarted.compact()
    await restarted.close()
    // The key tables are not synced, but may reach the disk at any time.
    for (const name of await fs.list(directory))
      if (name.endsWith('.keys')) fs.place(`${directory}/${name}`, fs.contents(`${directory}/${name}`))
    const after = fs.crash({ seed })
    if (!compacts) await track(await openLog(after)).compact()
    expect(await filesWith(after)).toEqual([])
    expect((await after.list(directory)).filter(name => name.endsWith('.erasing'))).toEqual([])
  }
})

it.each([0, 1, 2, 3, 4])('erases what a failed truncateBefore() leaves, if that starts %i turns later', async delay => {
  const { fs, wal } = await deletedLog()
  const compacting = wal.compact().catch(() => undefined)
  await turns(delay)
  const filter = ({ kind, path }: SimulatedOperation) => kind === 'write' && path.includes('manifest')
  fs.slow = operation => (filter(operation) ? turns(10) : undefined)
  fs.failNth(1, { error: 'ENOSPC', sticky: true, filter })
  await walError(wal.truncateBefore(5), 'WAL_NO_SPACE')
  fs.clearFaults()
  await compacting
  await wal.compact()
  expect(await filesWith(fs)).toEqual([])
})

it('removes the old key table even if the new one cannot be written', async () => {
  const fs = new SimulatedFileSystem()
  const first = await openLog(fs)
  await first.append('first', { key: 'SECRET key' })
  await first.append('second', { key: 'kept' })
  await first.rotate()
  await first.close()
  const wal = track(await openLog(fs))
  await wal.truncateBefore(2)
  expect(await filesWith(fs)).toHaveLength(2)
  fs.failNth(1, { sticky: true, filter: ({ path }) => path.endsWith('keys.tmp') })
  await wal.compact()
  expect([await filesWith(fs), await wal.version('kept')]).toEqual([[], 1])
})

describe('corruption', () => {
  it('is reported by compact(), which leaves the file as it is', async () => {
    const { fs, wal } = await deletedLog()
    const [path] = await segmentsIn(fs)
    flipBit(fs, path!, fs.contents(path!).indexOf('SECRET 2'))
    const before = fs.contents(path!)
    await expect(wal.compact()).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: path })
    expect([fs.contents(path!).equals(before), wal.status]).toEqual([true, 'open'])
  })

  it('is detected in every byte of a compacted segment, and never reveals a stub', async () => {
    const { fs, wal } = await deletedLog()
    await wal.compact()
    const [path] = await segmentsIn(fs)
    for (let offset = 4096; offset < wal.segments()[0]!.bytes; offset++) {
      flipBit(fs, path!, offset, 6)
      await expect(indexesOf(wal), `offset ${offset}`).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
      flipBit(fs, path!, offset, 6)
    }
  })

  it('is repaired without turning stubs into entries', async () => {
    const { fs, wal } = await deletedLog()
    await wal.compact()
    await wal.close()
    const [path] = await segmentsIn(fs)
    flipBit(fs, path!, fs.contents(path!).indexOf('public 1'))
    const report = await repairWal(directory, {
      fileSystem: fs,
      output: '/repaired',
      strategy: 'salvage',
      dryRun: false,
    })
    expect(report.lostRanges).toMatchObject([{ firstIndex: 2, lastIndex: 2 }])
    const repaired = track(await openWal('/repaired', { fileSystem: fs, encoding: text() }))
    expect(await indexesOf(repaired, { skipGaps: true })).toEqual(LIVE.slice(1))
    await expect(repaired.get(3)).rejects.toMatchObject({ code: 'WAL_ERASED' })
  })
})
