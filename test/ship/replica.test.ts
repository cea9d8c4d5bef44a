import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { followWal, json, text } from '../../src/index.js'
import { pruneArchive } from '../../src/ship/index.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { type ArchiveFixture, everyChange, expectSameLog, fill, shipEach, shippedLog, unreachable } from './fixture.js'

async function follow(fixture: ArchiveFixture, directory: string, fileSystem = fixture.fs) {
  return fixture.track(await followWal(directory, { fileSystem, encoding: text(), pollIntervalMs: 2 }))
}

describe('replicateWal', () => {
  it.each(['binary', 'ndjson'] as const)('shows every change to a running follower (%s)', async format => {
    const { fixture, wal, shipper } = await shippedLog({ format })
    const replica = await fixture.replicate()
    const follower = await follow(fixture, replica.directory)
    for (const change of everyChange(wal)) {
      await change()
      await shipper.flush()
      await fixture.drive(once(replica, 'update'))
      await expect
        .poll(() => [follower.firstIndex, follower.lastIndex], { interval: 5 })
        .toEqual([wal.firstIndex, wal.lastIndex])
      await expectSameLog(follower, wal)
    }
  })

  it('polls without listing, and catches up past compaction, pruning and a takeover', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    const connection = fixture.connect()
    const replica = await fixture.replicate('/replica', connection)
    const { list } = connection.counts
    await shipEach(wal, shipper, 3)
    await fixture.drive(once(replica, 'update'))
    expect([replica.lastIndex, connection.counts.list]).toEqual([3, list])
    await wal.reset(100)
    await shipEach(wal, shipper, 50)
    await pruneArchive(store, { maxAgeMs: 1 })
    await fixture.drive(once(replica, 'update'))
    const follower = await follow(fixture, '/replica')
    await expectSameLog(follower, wal)
    const copy = await fixture.restored({ index: 120 })
    await shipEach(copy, await fixture.ship(copy, { takeOver: true, rollback: true }), 2)
    await replica.sync()
    await expect.poll(() => follower.lastIndex).toBe(122)
    await expectSameLog(follower, copy)
  })

  it('resumes after a power loss or kill at any file operation', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const fs = new SimulatedFileSystem()
    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => images.push(fs.crashImage({ seed: images.length }), fs.killImage({ seed: images.length }))
    const grow = async () => {
      for (let i = 0; i < 2; i++) await fill(wal, 3, 500).then(() => wal.rotate())
      await shipEach(wal, shipper, 1)
    }
    await grow()
    const replica = await fixture.replicate('/replica', fixture.connect(), fs)
    await wal.truncateBefore(5)
    await grow()
    await replica.sync()
    fs.onOperation = undefined
    await grow()
    expect(images.length).toBeGreaterThan(50)
    for (const image of images) {
      await (await fixture.replicate('/replica', fixture.connect(), image)).close()
      await expectSameLog(await fixture.open({ directory: '/replica' }, image), wal)
    }
  })

  it('resumes after a power loss while a takeover extends a truncated segment', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await fill(wal, 1)
    await shipEach(wal, shipper, 2)
    const owner = await fixture.restored()
    const { bytes } = owner.segments()[0]!
    await wal.truncateAfter(1)
    await shipper.flush()
    await (await fixture.replicate('/replica')).close()
    await shipEach(owner, await fixture.ship(owner, { takeOver: true }), 1)
    // The new size reached the disk, but the data did not.
    const path = wal.segments()[0]!.path.replace(wal.directory, '/replica')
    fixture.fs.place(path, Buffer.concat([fixture.fs.contents(path)], bytes))
    await fixture.replicate('/replica')
    await expectSameLog(await follow(fixture, '/replica'), owner)
  })

  it('rejects a writer until an interrupted update is complete', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const replica = await fixture.replicate('/replica')
    await shipEach(wal, shipper, 1)
    fixture.fs.failNth(1, { error: 'EIO', filter: ({ path }) => path === '/replica/manifest' })
    await expect(replica.sync()).rejects.toMatchObject({ code: 'WAL_IO' })
    await replica.close()
    await expect(fixture.open({ directory: '/replica' })).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
    await (await fixture.replicate('/replica')).close()
    await expectSameLog(await fixture.open({ directory: '/replica' }), wal)
  })

  it('rejects a writer with WAL_MISMATCH wherever the first download or a takeover was interrupted', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 1)
    const owner = await fixture.restored()
    await fill(wal, 1)
    await wal.rotate()
    await shipEach(wal, shipper, 1)
    const fs = new SimulatedFileSystem()
    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => images.push(fs.killImage({ seed: images.length }))
    const replica = await fixture.replicate('/replica', fixture.connect(), fs)
    await shipEach(owner, await fixture.ship(owner, { takeOver: true, rollback: true }), 1)
    await replica.sync()
    fs.onOperation = undefined
    let rejected = 0
    for (const image of images) {
      if ((await image.stat('/replica/replica')) === undefined) continue
      const open = () => fixture.open({ directory: '/replica' }, image)
      const opened = await open().catch(async error => {
        expect(error).toMatchObject({ code: 'WAL_MISMATCH', message: expect.stringContaining('Resume or promote') })
        rejected++
        await (await fixture.replicate('/replica', fixture.connect(), image)).close()
        return open()
      })
      await expectSameLog(opened, opened.lastIndex === wal.lastIndex ? wal : owner)
    }
    expect(rejected).toBeGreaterThan(0)
  })

  it.each(['watermark', 'replica'])('stays a replica if openWal() fails on the file %s', async name => {
    const { fixture, wal, shipper } = await shippedLog()
    await (await fixture.replicate('/replica')).close()
    fixture.fs.failNth(name === 'watermark' ? 2 : 1, {
      error: 'EIO',
      filter: ({ kind, path }) => path === `/replica/${name}` && (kind === 'open' || kind === 'unlink'),
    })
    await expect(fixture.open({ directory: '/replica' })).rejects.toMatchObject({ code: 'WAL_IO' })
    await shipEach(wal, shipper, 1)
    await fixture.replicate('/replica')
    await expectSameLog(await follow(fixture, '/replica'), wal)
  })

  it('does not mistake a delayed duplicate of a compacted object for the newest', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    const replica = await fixture.replicate()
    const [name, bytes] = [...store.objects].at(-1)!
    await shipEach(wal, shipper, 40)
    expect(await store.putIfAbsent(name, bytes)).toBe('created')
    await replica.sync()
    expect(replica.lastIndex).toBe(40)
  })

  it('reports lag during an outage and recovers', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const connection = fixture.connect()
    const replica = await fixture.replicate('/replica', connection)
    connection.before = unreachable
    await shipEach(wal, shipper, 1)
    await fixture.advanceUntil(() => replica.stats().lagMs > 30_000)
    expect(replica.stats()).toMatchObject({ status: 'waiting', lastIndex: 0 })
    connection.before = undefined
    await fixture.advanceUntil(() => replica.stats().lagMs < 2000)
    expect(replica.stats()).toMatchObject({ status: 'following', lastIndex: 1, lagEntries: 0 })
  })

  it('keeps its state if an object is corrupt or the archive loses its newest objects', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    const replica = await fixture.replicate()
    await shipEach(wal, shipper, 1)
    const name = store.names.at(-1)!
    const bytes = store.objects.get(name)!
    bytes[bytes.length - 9]! ^= 1
    await expect(replica.sync()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    expect(replica.lastIndex).toBe(0)
    bytes[bytes.length - 9]! ^= 1
    await replica.sync()
    store.objects.delete(name)
    await expect(replica.sync()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await replica.close()
    await expect(fixture.replicate(replica.directory)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await expectSameLog(await follow(fixture, replica.directory), wal)
  })

  it('excludes writers and never overwrites a log or backup', async () => {
    const { fixture, wal } = await shippedLog()
    const replica = await fixture.replicate('/replica')
    await expect(fixture.open({ directory: '/replica' })).rejects.toMatchObject({ code: 'WAL_LOCKED' })
    await replica.close()
    const written = await fixture.open({ directory: '/replica' })
    await fill(written, 1)
    await written.close()
    await wal.backup('/backup')
    for (const directory of ['/replica', '/backup', wal.directory])
      await expect(fixture.replicate(directory)).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
  })

  it.each(['a checkpoint', 'hard-linked entries'])('does not overwrite %s that a writer added', async change => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 1)
    await (await fixture.replicate('/replica')).close()
    const written = await fixture.open({ directory: '/replica' })
    await (change === 'a checkpoint' ? written.consumer('mailer').checkpoint(1) : fill(written, 1))
    const { path } = written.segments().at(-1)!
    await written.close()
    if (change === 'hard-linked entries') {
      await fixture.fs.link(path, '/snapshot')
      await (await fixture.open({ directory: '/replica' })).close()
    }
    await shipEach(wal, shipper, 2)
    await expect(fixture.replicate('/replica')).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
  })

  it('keeps entries that the archive lost after a takeover, but follows a takeover by an older copy', async () => {
    const { fixture, store } = await shippedLog()
    const owner = await fixture.restored()
    await shipEach(owner, await fixture.ship(owner, { takeOver: true }), 2)
    await (await fixture.replicate('/replica')).close()
    store.objects.delete(store.names.at(-1)!)
    await expect(fixture.replicate('/replica')).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await expectSameLog(await follow(fixture, '/replica'), owner)
    await fixture.ship(await fixture.restored(), { takeOver: true })
    expect((await fixture.replicate('/replica')).lastIndex).toBe(1)
  })

  it('keeps every shipped entry restorable while a promoted log uploads its segment again', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    for (let i = 0; i < 3; i++) await fill(wal, 1, 40_000)
    await shipper.flush()
    const promoted = fixture.track(await (await fixture.replicate()).promote({ encoding: text() }))
    const connection = fixture.connect()
    const restorable: number[] = []
    connection.after = async ({ kind }) => kind === 'put' && restorable.push((await fixture.restore()).lastIndex)
    await fixture.ship(promoted, { objectMaxBytes: 64 << 10 }, connection)
    expect(restorable).toEqual([3, 3, 3, 3])
  })

  it('promotes with everything that was shipped before the fence', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    const connection = fixture.connect()
    const replica = await fixture.replicate('/replica', connection)
    await expect(replica.promote({ encoding: json() })).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
    await shipEach(wal, shipper, 1)
    await wal.consumer('mailer').checkpoint(1)
    connection.before = ({ kind }) => kind === 'put' && wal.lastIndex < 4 && shipEach(wal, shipper, 1)
    const promoted = fixture.track(await replica.promote({ encoding: text() }))
    expect(promoted.lastIndex).toBe(4)
    expect(promoted.consumers()).toMatchObject([{ name: 'mailer', checkpointIndex: 1 }])
    await expect(shipEach(wal, shipper, 1)).rejects.toMatchObject({ code: 'WAL_FENCED' })
    await shipEach(promoted, await fixture.ship(promoted), 2)
    await expectSameLog(await fixture.restored(), promoted)
  })
})
