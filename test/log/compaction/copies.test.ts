import { describe, expect, it } from 'vitest'
import { copyWal } from '../../../src/admin/index.js'
import { json } from '../../../src/codec/encodings/encoding.js'
import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { filesWith, fill, indexesOf, LIVE } from './fixture.js'

const track = closeAfterEach()

describe('copyWal() omits deleted payloads', () => {
  it.each([
    ['binary', true, 'binary'],
    ['binary', false, 'binary'],
    ['binary', true, 'ndjson'],
    ['ndjson', false, 'ndjson'],
    ['ndjson', false, 'binary'],
  ] as const)('from %s (compacted: %s) to %s', async (format, isCompacted, targetFormat) => {
    const source = track(await openLog(undefined, { format }))
    await fill(source)
    await source.deleteKey('gone', 'SECRET superseded')
    await source.append('SECRET again', { key: 'gone', producer: { id: 'source', sequence: 3 } })
    await source.deleteKey('gone', 'tombstone')
    if (isCompacted) await source.compact()
    const fs = new SimulatedFileSystem()
    const first = await openLog(fs, { format: targetFormat })
    const tail = first.tail({ to: 15 }).toArray()
    expect(await copyWal(source, first)).toMatchObject({ entries: 15 })
    const expected = [...LIVE.slice(0, -1), 15]
    expect((await tail).map(({ index }) => index)).toEqual(expected)
    await first.close()
    const target = track(await openLog(fs))
    expect([await filesWith(fs), await indexesOf(target), (await target.verify()).ok]).toEqual([[], expected, true])
    await expect(target.get(1)).rejects.toMatchObject({ code: 'WAL_ERASED' })
    expect(await target.versions('gone')).toEqual(await source.versions('gone'))
    expect(await target.producers()).toEqual(await source.producers())
  })

  it('except where the copy ends before the deletion', async () => {
    const [source, target] = [track(await openLog()), track(await openLog())]
    await fill(source)
    await source.deleteKey('gone', 'tombstone')
    await copyWal(source, target, { to: 12 })
    expect(await indexesOf(target)).toHaveLength(12)
  })

  it('and resumes after an entry that is erased in one of the logs', async () => {
    const [source, target] = [track(await openLog()), track(await openLog())]
    await fill(source)
    await source.deleteKey('gone', 'tombstone')
    await copyWal(source, target, { to: 3 })
    await source.compact()
    await copyWal(source, target, { to: 5 })
    expect(await copyWal(source, target)).toMatchObject({ firstIndex: 6, lastIndex: 13 })
  })

  it('without passing stubs to an encoding', async () => {
    const open = () => openLog(undefined, { encoding: json<{ n: number }>() })
    const [source, target] = [track(await open()), track(await open())]
    await source.appendBatch([{ n: 1 }, { n: 2 }], { key: 'a' })
    await source.append({ n: 3 }, { key: 'a', deletes: 'earlier' })
    await source.compact()
    await copyWal(source, target)
    expect((await target.replay().toArray()).map(({ data }) => data.n)).toEqual([3])
  })
})

it('backs up a compacted log with its compactedIndex and no deleted payload', async () => {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await fill(wal)
  await wal.deleteKey('gone', 'tombstone')
  await wal.backup('/before', { hardLinks: true })
  await wal.compact()
  await wal.backup('/after', { hardLinks: true })
  expect(await filesWith(fs, 'SECRET', '/after')).toEqual([])
  expect(await track(await openLog(fs, { directory: '/after' })).compact({ upTo: 0 })).toMatchObject({
    compactedIndex: 13,
  })
  const restored = track(await openLog(fs, { directory: '/before' }))
  expect(await indexesOf(restored)).toHaveLength(13)
  await restored.compact()
  expect([await filesWith(fs, 'SECRET', '/before'), await indexesOf(restored)]).toEqual([[], LIVE])
})
