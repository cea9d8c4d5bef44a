import { describe, expect, it } from 'vitest'
import { json } from '../../../src/codec/encodings/encoding.js'
import { backupWal, copyWal, repairWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { flipBit } from '../../helpers/small-log.js'
import { walError } from '../../helpers/waiting.js'
import { filesWith, fill, follow, indexesOf, isTemporarySync, LIVE, stopAt } from './fixture.js'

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
    expect(await copyWal(source, target)).toMatchObject({ firstIndex: 4, lastIndex: 13 })
  })

  it('and resumes past a summary of copied entries, which compact() then erases', async () => {
    const [source, target] = [track(await openLog()), track(await openLog())]
    await source.appendBatch(['first', 'second'], { key: 'account' })
    await copyWal(source, target)
    await source.append('summary', { key: 'account', deletes: 'earlier' })
    await copyWal(source, target)
    expect(await target.replay({ key: 'account' }).toArray()).toMatchObject([{ data: 'summary' }])

    await target.compact()
    expect(await indexesOf(target)).toEqual([3])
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

describe('a copy never has the stubs of a deletion without that deletion', () => {
  async function setUp() {
    const fs = new SimulatedFileSystem()
    const [source, target] = [track(await openLog(fs)), track(await openLog())]
    await fill(source)
    await source.rotate()
    return { fs, source, target }
  }

  it('if `to` is before a deletion that was applied', async () => {
    const { source, target } = await setUp()
    await source.deleteKey('gone', 'tombstone')
    await source.compact()
    for (const _ of [1, 2]) await walError(copyWal(source, target, { to: 12 }), 'WAL_TRUNCATED')
    expect(target.lastIndex).toBe(0)
  })

  it.each(['writer', 'follower'])('if compact() is unfinished and the source is a %s', async kind => {
    const { fs, source, target } = await setUp()
    const from = kind === 'writer' ? source : track(await follow(fs))
    await source.deleteKey('gone', 'tombstone')
    let syncs = 0
    const stop = stopAt(fs, operation => isTemporarySync(operation) && ++syncs === 2)
    const compacting = source.compact()
    await stop.reached
    await walError(copyWal(from, target, { to: 12 }), 'WAL_TRUNCATED').finally(stop.release)
    await compacting
  })

  it('if compact() begins during copyWal(), which the next call completes', async () => {
    const { fs, source, target } = await setUp()
    const follower = track(await follow(fs))
    await follower.waitForCommit(12)
    const stop = stopAt(fs, ({ kind, path }) => kind === 'open' && path === source.segments()[1]!.path)
    const copying = copyWal(follower, target)
    await stop.reached
    await source.deleteKey('gone', 'tombstone')
    await source.compact()
    stop.release()
    await walError(copying, 'WAL_TRUNCATED')
    await copyWal(follower, target)
    expect(await target.versions('gone')).toEqual(await source.versions('gone'))
  })

  it('if compact() begins during backupWal() and replaces a file that is not open yet', async () => {
    const { fs, source } = await setUp()
    for (let i = 0; i < 256; i++) await Promise.all([source.append('SECRET', { key: 'gone' }), source.rotate()])
    const stop = stopAt(fs, ({ kind, path }) => kind === 'write' && /^\/copy.*\.wal$/.test(path))
    const copying = backupWal(directory, '/copy', { fileSystem: fs })
    await stop.reached
    await source.deleteKey('gone', 'tombstone')
    await source.compact()
    stop.release()
    await walError(copying, 'WAL_TRUNCATED')
    expect(await fs.stat('/copy')).toBeUndefined()
  })
})

describe('copyWal() with a consumer that has not processed an omitted entry', () => {
  const refusal = { code: 'WAL_UNSUPPORTED', heldBy: ["consumer 'mailer'"] }

  async function setUp() {
    const [source, target] = [track(await openLog()), track(await openLog())]
    await fill(source)
    await source.deleteKey('gone', 'tombstone')
    const mailer = source.consumer('mailer')
    await mailer.checkpoint(10)
    return { source, target, mailer }
  }

  it('is refused until the consumer has passed the entry', async () => {
    const { source, target, mailer } = await setUp()
    await expect(copyWal(source, target)).rejects.toMatchObject(refusal)
    await mailer.checkpoint(11)
    expect(await copyWal(source, target)).toMatchObject({ lastIndex: 13, consumers: ['mailer'] })
  })

  it('is refused if an earlier call omitted the entry', async () => {
    const { source, target } = await setUp()
    await copyWal(source, target, { consumers: false })
    await expect(copyWal(source, target)).rejects.toMatchObject(refusal)
    expect(target.consumers()).toEqual([])
  })

  it('is refused if `from` omits the entry', async () => {
    const { source, target } = await setUp()
    await expect(copyWal(source, target, { from: 12 })).rejects.toMatchObject(refusal)
  })

  it('succeeds if the source has erased the entry too', async () => {
    const { source, target } = await setUp()
    await source.compact({ upTo: 13 })
    expect(await copyWal(source, target)).toMatchObject({ consumers: ['mailer'] })
  })
})

it.each(['salvage', 'truncate-at-damage'] as const)('warns that a repair by %s can lose a deletion', async strategy => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  await fill(wal)
  await wal.deleteKey('gone', 'tombstone')
  const { path } = (await wal.rotate())!
  await wal.close()
  flipBit(fs, path, fs.contents(path).indexOf('tombstone'))
  const { warnings } = await repairWal(directory, { strategy, fileSystem: fs })
  expect(warnings).toContainEqual(expect.stringContaining('may include deletions'))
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
