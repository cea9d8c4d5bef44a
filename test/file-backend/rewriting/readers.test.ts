import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { WalFollower } from '../../../src/index.js'
import { closeAfterEach, directory, openBytes, openLog } from '../../helpers/open-log.js'
import { filesIn, fill, follow, indexesOf, LIVE, stopAt } from './fixture.js'

const track = closeAfterEach(() => undefined)

async function filledLog() {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs))
  await fill(wal)
  return { fs, wal }
}

async function erasedLog() {
  const { fs, wal } = await filledLog()
  await wal.deleteKey('gone', 'tombstone')
  // Opens the old files.
  await wal.replay().toArray()
  await wal.compact()
  return { fs, wal }
}

const refresh = (follower: WalFollower<string>) =>
  (internalsOf(follower)!.log as { refresh?(): Promise<void> }).refresh!()

describe('reading erased entries', () => {
  it('rejects reads by index with WAL_ERASED', async () => {
    const { wal } = await erasedLog()
    await expect(wal.get(1)).rejects.toMatchObject({ code: 'WAL_ERASED', index: 1 })
    await expect(wal.getMany([2, 3])).rejects.toMatchObject({ code: 'WAL_ERASED', index: 3 })
    expect(() => wal.getSync(11)).toThrow(expect.objectContaining({ code: 'WAL_ERASED' }))
    expect((await wal.get(2)).data).toBe('public 1')
  })

  it.each([13, 50])('skips them in a getRange() of %i entries', async to => {
    const { wal } = await erasedLog()
    expect((await wal.getRange(1, to)).map(({ index }) => index)).toEqual(LIVE)
  })

  it('skips them in every kind of cursor', async () => {
    const { fs, wal } = await erasedLog()
    const filtered: number[] = []
    expect(await indexesOf(wal)).toEqual(LIVE)
    expect(await indexesOf(wal, { reverse: true })).toEqual(LIVE.toReversed())
    expect(await indexesOf(wal, { from: 3, to: 3 })).toEqual([])
    expect(await indexesOf(wal, { limit: 2, chunkMaxEntries: 1 })).toEqual([2, 4])
    expect(await indexesOf(wal, { keyPrefix: 'go' })).toEqual([13])
    expect(await indexesOf(wal, { from: { timestamp: 0 } })).toEqual(LIVE)
    await indexesOf(wal, { filterMetadata: ({ index }) => filtered.push(index) > 0 })
    expect(filtered).toEqual(LIVE)
    await wal.close()
    // Undecoded reads take a path that does not look at entries otherwise.
    const raw = track(
      await openLog(fs, { encoding: { name: 'text', encode: (data: Buffer) => data, decode: (data: Buffer) => data } }),
    )
    const tail = internalsOf(raw)!.log.cursor({ live: true, raw: true, readOnly: true })
    expect((await tail.next())!.map(({ index }) => index)).toEqual([2, 4])
    tail.close()
  })

  it('skips them with the bytes encoding', async () => {
    const wal = track(await openBytes())
    await wal.append('SECRET', { key: 'gone' })
    await wal.deleteKey('gone', 'tombstone')
    await wal.compact()
    expect((await wal.replay().toArray()).map(({ index }) => index)).toEqual([2])
  })

  it('does not serve them from the tail cache', async () => {
    const wal = track(await openLog())
    const lagging = wal.tail()
    await wal.append('first')
    await lagging.next()
    await wal.append('SECRET', { key: 'gone' })
    await wal.deleteKey('gone', 'tombstone')
    await wal.compact()
    await expect(wal.get(2)).rejects.toMatchObject({ code: 'WAL_ERASED' })
    expect((await lagging.next()).value!.index).toBe(3)
  })

  it('lets a running replay continue in the new files', async () => {
    const { wal } = await filledLog()
    await wal.deleteKey('gone', 'tombstone')
    const replay = wal.replay()
    await replay.next()
    await wal.compact()
    const rest = (await replay.toArray()).map(({ index }) => index)
    expect(rest.filter(index => index !== 3)).toEqual(LIVE)
  })

  it('inherits the term of an erased entry', async () => {
    const wal = track(await openLog())
    await wal.append('SECRET', { key: 'gone', term: 7 })
    await wal.deleteKey('gone', 'tombstone', { term: 8 })
    await wal.compact()
    await wal.truncateAfter(1)
    expect((await wal.get(await wal.append('next'))).term).toBe(7)
  })

  it('reports WAL_TRUNCATED for a key table that was restored from before the compaction', async () => {
    const { fs, wal } = await filledLog()
    await wal.close()
    const tables = [...(await filesIn(fs))].filter(([name]) => name.endsWith('.keys'))
    const second = await openLog(fs)
    await second.append('summary', { key: 'gone', deletes: 'earlier' })
    await second.compact()
    await second.truncateAfter(12)
    await second.close()
    for (const [name, bytes] of tables) fs.place(`${directory}/${name}`, bytes)
    const third = track(await openLog(fs))
    await expect(third.replay({ key: 'gone' }).toArray()).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it('reports entries that are truncated and erased during a read, instead of skipping them', async () => {
    const { fs, wal } = await filledLog()
    const gate = stopAt(fs, ({ kind, path }) => kind === 'open' && path.endsWith('.wal'))
    const replay = indexesOf(wal, { from: 1 })
    await gate.reached
    await wal.truncateBefore(3)
    await wal.compact()
    gate.release()
    await expect(replay).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })
})

describe('a follower', () => {
  it('closes the replaced files at its next poll', async () => {
    const { fs, wal } = await filledLog()
    const follower = track(await follow(fs))
    expect(await indexesOf(follower)).toHaveLength(12)
    await wal.deleteKey('gone', 'tombstone')
    await wal.compact()
    await refresh(follower)
    await expect(follower.get(1)).rejects.toMatchObject({ code: 'WAL_ERASED' })
    expect(await indexesOf(follower)).toEqual(LIVE)
  })

  it('closes its files if a restored copy has had as many compactions as the original', async () => {
    const { fs, wal } = await filledLog()
    await wal.append('other', { key: 'other' })
    await wal.backup('/backup')
    await wal.deleteKey('other', 'tombstone')
    await wal.compact()
    await wal.close()
    const follower = track(await follow(fs))
    await refresh(follower)
    expect((await follower.get(1)).data).toBe('SECRET 1')

    await fs.rename(directory, '/replaced')
    await fs.rename('/backup', directory)
    const restored = track(await openLog(fs))
    await restored.deleteKey('gone', 'tombstone')
    await restored.compact()
    await refresh(follower)
    await expect(follower.get(1)).rejects.toMatchObject({ code: 'WAL_ERASED' })
    expect(await indexesOf(follower)).toEqual(await indexesOf(restored))
  })

  it('drops its key tables, and so agrees with the writer after the deletion is truncated', async () => {
    const { fs, wal } = await filledLog()
    const follower = track(await follow(fs))
    expect(await follower.version('gone')).toBe(6)
    await wal.deleteKey('gone', 'tombstone')
    await wal.compact()
    await wal.truncateAfter(12)
    await refresh(follower)
    expect([await follower.version('gone'), await wal.version('gone')]).toEqual([0, 0])
  })

  it('reports entries that were truncated and erased since its last poll, instead of skipping them', async () => {
    const { fs, wal } = await filledLog()
    const follower = track(await follow(fs))
    await refresh(follower)
    await wal.truncateBefore(3)
    await wal.compact()
    expect(follower.firstIndex).toBe(1)
    await expect(indexesOf(follower, { from: 1 })).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
  })

  it.each<[string, (follower: WalFollower<string>) => Promise<unknown>, unknown]>([
    ['replay()', follower => indexesOf(follower), [1, 2]],
    ['get()', async follower => (await follower.get(2)).data, 'copied'],
    ['a key read', follower => indexesOf(follower, { key: 'kept' }), [1, 2]],
  ])('finds an entry with %s that recovery moved and whose original was erased since', async (_, read, expected) => {
    const disk = new SimulatedFileSystem()
    const first = track(await openLog(disk, { sync: 'never' }))
    await first.append('synced', { key: 'kept' })
    await first.sync()
    await first.append('copied', { key: 'kept' })
    const fs = disk.killImage({ seed: 1 })
    const follower = track(await follow(fs))
    await follower.catchUp()
    expect([follower.lastIndex, await follower.version('kept')]).toEqual([2, 2])
    const wal = track(await openLog(fs))
    expect(await wal.compact()).toMatchObject({ erasedEntries: 1 })
    expect(await read(follower)).toEqual(expected)
  })
})
