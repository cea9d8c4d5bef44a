import { dirname } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { type RestoreOptions, type ShipOptions, verifyArchive } from '../../../src/extensions/ship/index.js'
import { decodeHeader, ObjectCodec } from '../../../src/extensions/ship/object.js'
import { health, snapshotStore, type Wal } from '../../../src/index.js'
import { DAY_MS, fill, shipEach, shippedLog } from './fixture.js'

/** A shipped log with the entries 6 to 10, and a view that was saved at 10. */
async function logWithView(options: ShipOptions = {}, state = 'first') {
  const log = await shippedLog({}, { retentionGraceMs: 0, ...options })
  const { fixture, wal, store, shipper } = log
  // One upload starts that of a snapshot, and a later one names it.
  const flush = shipper.flush.bind(shipper)
  shipper.flush = async () => {
    await flush()
    await new Promise(resolve => setTimeout(resolve, 15))
    await flush()
  }
  const snapshotsOf = ({ directory }: Wal<string>, revision?: number) =>
    snapshotStore<string>(`${directory}/snapshots/daily`, { fileSystem: fixture.fs, revision })
  const save = async (text: string, revision?: number) => {
    await new Promise(resolve => setTimeout(resolve, 2)) // The file's name has the real time.
    const saved = await snapshotsOf(wal, revision).save(wal, wal.lastIndex, text)
    await snapshotsOf(wal, revision).prune(wal, { keep: 1 })
    await wal.consumer('walrus.view.daily').seek({ position: saved.position })
    return saved
  }
  const restoredState = async (restore?: RestoreOptions, revision?: number) => {
    const restored = await fixture.restored(restore)
    return (await snapshotsOf(restored, revision).load(restored))?.state
  }
  const trim = async (index: number) => {
    await wal.truncateBefore(index)
    await shipper.flush()
  }
  await fill(wal, 10)
  const { path } = await save(state)
  await trim(6)
  const parts = () => [...store.objects.keys()].filter(name => name.startsWith('snapshots/'))
  return { ...log, path, save, trim, restoredState, parts }
}

describe("a view's snapshot", () => {
  it('is uploaded only when the archived one stops fitting, and a restore moves the hold back to it', async () => {
    const { fixture, wal, save, trim, restoredState, parts } = await logWithView()
    await fill(wal, 10)
    await save('second')
    await trim(11)
    expect(parts()).toHaveLength(1)
    expect((await fixture.restored()).consumer('walrus.view.daily').checkpointIndex).toBe(10)
    await trim(12)
    expect(await restoredState()).toBe('second')
    expect(await restoredState({ index: 15 })).toBe('first')
  })

  it('is uploaded even if it was saved just after the shipper has looked at the log', async () => {
    const { fixture, wal, shipper, save, restoredState } = await logWithView()
    const list = fixture.fs.list.bind(fixture.fs)
    const spy = vi.spyOn(fixture.fs, 'list').mockImplementation(async path => {
      if (!path.endsWith('/snapshots')) return list(path)
      spy.mockRestore()
      await fill(wal, 1)
      await save('ahead', 2)
      return list(path)
    })
    await fixture.drive(shipper.flush())
    expect(await restoredState({}, 2)).toBe('ahead')
  })

  it('is uploaded again for a new revision', async () => {
    const { shipper, save, restoredState } = await logWithView()
    await save('converted', 2)
    await shipper.flush()
    expect(await restoredState({}, 2)).toBe('converted')
  })

  it('is uploaded again after a restart', async () => {
    const { fixture, wal, shipper, save, restoredState } = await logWithView()
    await shipper.close()
    await save('corrected')
    await (await fixture.ship(wal)).close()
    expect(await restoredState()).toBe('corrected')
  })

  it('is replaced once truncateAfter() has removed its entries', async () => {
    const { fixture, wal, shipper, save, restoredState } = await logWithView()
    const at = await fixture.timestamp()
    await wal.truncateAfter(8)
    await fill(wal, 4)
    await save('replaced')
    await shipper.flush()
    expect([await restoredState({ at }), await restoredState()]).toEqual(['first', 'replaced'])
  })

  it('is replaced at an erasure, and leaves the archive by the deadline', async () => {
    const retention = { refreshMs: DAY_MS / 4, maxAgeMs: DAY_MS / 3 }
    const { fixture, wal, shipper, store, save, restoredState } = await logWithView({ retention }, 'SECRET')
    const hasSecret = () => [...store.objects.values()].some(bytes => bytes.includes('SECRET'))
    await wal.append('order', { key: 'ada' })
    const upTo = await wal.deleteKey('ada', 'erased')
    await save('one order')
    await shipper.flush()
    await wal.compact({ upTo })
    await shipper.flush()
    expect([await restoredState(), hasSecret()]).toEqual(['one order', true])
    for (let hours = 0; hours < 40; hours += 0.25) {
      if (hours === 6 + 1.25 * 8 + 1) expect(hasSecret()).toBe(false)
      fixture.clock.advance(DAY_MS / 96)
      await shipEach(wal, shipper, 1)
    }
    expect(await restoredState()).toBe('one order')
  })

  it.each(['checksum', 'garbage', 'not a file'])('does not stop the shipper if it is unusable (%s)', async kind => {
    const { fixture, wal, shipper, store, save, trim, restoredState } = await logWithView()
    await fill(wal, 10)
    const { path } = await save('second')
    const bytes = fixture.fs.contents(path)
    fixture.fs.remove(path)
    if (kind === 'not a file') fixture.fs.placeOther(path)
    else fixture.fs.place(path, bytes.subarray(0, kind === 'garbage' ? 3 : -1))
    await trim(15)
    expect(shipper.shippedIndex).toBe(20)
    expect(JSON.stringify(health(wal))).toContain("the view 'daily'")
    expect([await restoredState(), (await verifyArchive(store)).ok]).toEqual(['first', true])
    await save('third')
    await shipper.flush()
    expect([await restoredState(), health(wal).ok]).toEqual(['third', true])
  })

  it.each(['abandoned', 'deleted'])('stays for as long as it fits if it is %s', async kind => {
    const { fixture, wal, store, path, trim, restoredState } = await logWithView()
    if (kind === 'deleted') fixture.fs.remove(path)
    await fixture.fs.rename(dirname(path), '/retired')
    await wal.deleteConsumer('walrus.view.daily')
    await fixture.fs.rename('/retired', dirname(path))
    await fill(wal, 10)
    await trim(11)
    expect(await restoredState()).toBe('first')
    await trim(12)
    expect(await fixture.restore()).toMatchObject({ firstIndex: 12, lostViews: [] })
    expect([health(wal).ok, (await verifyArchive(store)).ok]).toEqual([true, true])
  })

  it('is reported if the store has lost it, and uploaded again after the audit', async () => {
    const { fixture, wal, shipper, store, restoredState, parts } = await logWithView()
    store.objects.delete(parts()[0]!)
    expect((await verifyArchive(store)).ok).toBe(false)
    expect(await fixture.restore()).toMatchObject({ lastIndex: 10, lostViews: ['daily'] })
    fixture.clock.advance(DAY_MS)
    for (let i = 0; i < 3; i++) await shipEach(wal, shipper, 1)
    expect(await restoredState()).toBe('first')
  })

  it('is refused if an encrypted part was swapped for another', async () => {
    const encryptionKey = () => Buffer.alloc(32)
    const options = { encryption: { keyId: 'k', key: encryptionKey } }
    const { fixture, shipper, store, save, parts } = await logWithView(options)
    await save('other', 2)
    await shipper.flush()
    store.objects.set(parts()[1]!, store.objects.get(parts()[0]!)!)
    expect((await verifyArchive(store, { encryptionKey, full: true })).ok).toBe(false)
    expect((await fixture.restore({ encryptionKey })).lostViews).toEqual(['daily'])
  })

  it('does not count if its shipper was fenced', async () => {
    const { fixture, shipper, save, restoredState } = await logWithView()
    await fixture.promoted()
    await save('late', 2)
    await expect(shipper.flush()).rejects.toMatchObject({ code: 'WAL_FENCED' })
    expect(await restoredState()).toBe('first')
  })

  it.each(['..', '../other', 'a/b', 'a\\b', ''])('makes the archive corrupt if its view is named %j', async view => {
    const { fixture, store } = await logWithView()
    const name = store.names.at(-1)!
    const [bytes, codec] = [store.objects.get(name)!, new ObjectCodec({})]
    const header = decodeHeader(bytes)
    const metadata = await codec.decodeMetadata(bytes, header)
    metadata.points[0]!.snapshots![0]![0] = view
    store.objects.set(name, await codec.encode(header, metadata, await codec.decodePayload(bytes, header)))
    await expect(fixture.restore()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  })
})
