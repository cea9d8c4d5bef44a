import { describe, expect, it } from 'vitest'
import { HEADER_BYTES } from '../../../src/extensions/ship/archive/object.js'
import { pruneArchive, restoreWal } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { everyChange, expectSameLog, fill, shipEach, shippedLog } from '../../helpers/ship/fixture.js'
import { MemoryStore } from '../../helpers/ship/memory-store.js'

const FENCED = { code: 'WAL_FENCED' }

const isClaim = (object: Buffer) => object.length === HEADER_BYTES

/** Runs `action` once, between the first download of a promotion and its claim. */
function beforeClaim(connection: MemoryStore, action: () => Promise<unknown>): MemoryStore {
  connection.before = ({ kind }) => {
    if (kind !== 'put') return undefined
    connection.before = undefined
    return action()
  }
  return connection
}

describe('a promotion', () => {
  it('has everything that was shipped before the fence', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    await shipEach(wal, shipper, 1)
    await wal.consumer('mailer').checkpoint(1)
    const connection = fixture.connect()
    connection.before = ({ kind }) => kind === 'put' && wal.lastIndex < 4 && shipEach(wal, shipper, 1)
    const promoted = await fixture.promoted(connection)
    expect(promoted.lastIndex).toBe(4)
    expect(promoted.consumers()).toMatchObject([{ name: 'mailer', checkpointIndex: 1 }])
    await expect(shipEach(wal, shipper, 1)).rejects.toMatchObject(FENCED)
    await shipEach(promoted, await fixture.ship(promoted), 2)
    await expectSameLog(await fixture.restored(), promoted)
  })

  it.each(['binary', 'ndjson'] as const)('applies any change between its two downloads (%s)', async format => {
    for (let step = 0, steps = 1; step < steps; step++) {
      const { fixture, wal, shipper } = await shippedLog({ format })
      const changes = everyChange(wal).map(change => () => change().then(() => shipper.flush()))
      steps = changes.length
      for (const change of changes.slice(0, step)) await change()
      await expectSameLog(await fixture.promoted(beforeClaim(fixture.connect(), changes[step]!)), wal)
    }
  })

  it('catches up past compaction, pruning and another takeover', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 3)
    let owner = wal
    const connection = beforeClaim(fixture.connect(), async () => {
      await wal.reset(100)
      await shipEach(wal, shipper, 50)
      await pruneArchive(store, { maxAgeMs: 1 })
      owner = await fixture.restored({ index: 120 })
      await shipEach(owner, await fixture.ship(owner, { takeOver: true, rollback: true }), 2)
    })
    const promoted = await fixture.promoted(connection)
    expect(promoted.lastIndex).toBe(122)
    await expectSameLog(promoted, owner)
  })

  it('can be run again after a power loss or kill at any file operation, also after the fence', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 2)
    const fileSystem = new SimulatedFileSystem()
    const crashes: { image: SimulatedFileSystem; objects: Map<string, Buffer>; isFenced: boolean }[] = []
    let isFenced = false
    const crash = () => {
      const seed = crashes.length
      for (const image of [fileSystem.crashImage({ seed }), fileSystem.killImage({ seed })])
        crashes.push({ image, objects: new Map(store.objects), isFenced })
    }
    const connection = beforeClaim(fixture.connect(), () => shipEach(wal, shipper, 1))
    connection.after = ({ kind }) => {
      // The first claim conflicts with the owner's third upload.
      if (kind !== 'put' || !isClaim(store.objects.get(store.names.at(-1)!)!)) return
      isFenced = true
      crash()
    }
    fileSystem.onOperation = crash
    await restoreWal(connection, '/promoted', { fileSystem, promote: true })
    fileSystem.onOperation = undefined

    let rerunsAfterFence = 0
    for (const { image, objects, isFenced } of crashes) {
      const archive = new MemoryStore(objects)
      if ((await image.stat('/promoted')) === undefined) {
        if (isFenced) rerunsAfterFence++
        await restoreWal(archive, '/promoted', { fileSystem: image, promote: true })
      }
      const promoted = await fixture.open({ directory: '/promoted' }, image)
      expect(promoted.lastIndex).toBe(isFenced ? 3 : 2)
      await shipEach(promoted, await fixture.ship(promoted, {}, archive), 1)
      await expect(fixture.ship(wal, { takeOver: true, rollback: true }, archive)).rejects.toMatchObject(FENCED)
      await expectSameLog(await fixture.restored({}, archive), promoted)
    }
    expect(rerunsAfterFence).toBeGreaterThan(2)
  })

  it('leaves no log if an object that was shipped just before the fence is corrupt', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 1)
    let bytes!: Buffer
    const connection = beforeClaim(fixture.connect(), async () => {
      await shipEach(wal, shipper, 1)
      bytes = store.objects.get(store.names.at(-1)!)!
      bytes[bytes.length - 9]! ^= 1
    })
    const promote = () => restoreWal(connection, '/promoted', { fileSystem: fixture.fs, promote: true })
    await expect(promote()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    expect(await fixture.fs.stat('/promoted')).toBeUndefined()
    bytes[bytes.length - 9]! ^= 1
    await promote()
    await expectSameLog(await fixture.open({ directory: '/promoted' }), wal)
  })

  it('does not claim that nothing was changed if the disk fills after the fence', async () => {
    for (let failAt = 1; ; failAt++) {
      const { fixture, wal, shipper } = await shippedLog()
      await shipEach(wal, shipper, 1)
      await wal.consumer('mailer').checkpoint(1)
      await shipper.flush()
      const fileSystem = new SimulatedFileSystem()
      const connection = beforeClaim(fixture.connect(), async () => {
        await shipEach(wal, shipper, 1)
        let writes = 0
        fileSystem.onOperation = ({ kind }) => {
          if (kind === 'write' && ++writes >= failAt)
            throw Object.assign(new Error('full'), { code: 'ENOSPC', errno: -28 })
        }
      })
      const error = await restoreWal(connection, '/promoted', { fileSystem, promote: true }).catch(error => error)
      if (!(error instanceof Error)) return expect(failAt).toBeGreaterThan(2)
      expect(error).toMatchObject({ code: 'WAL_NO_SPACE', message: expect.stringContaining('may be fenced already') })
      await expect(shipEach(wal, shipper, 1)).rejects.toMatchObject(FENCED)
    }
  })

  it('does not fence the owner if it cannot succeed', async () => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 1)
    for (const options of [{ at: Date.now() }, { index: 1 }, { salvage: true }])
      await expect(fixture.restore({ ...options, promote: true })).rejects.toMatchObject({ code: 'WAL_INVALID_OPTION' })
    const occupied = restoreWal(store, wal.directory, { fileSystem: fixture.fs, promote: true })
    await expect(occupied).rejects.toMatchObject({ code: 'WAL_IO' })
    const bytes = store.objects.get(store.names.at(-1)!)!
    bytes[bytes.length - 9]! ^= 1
    await expect(fixture.promoted()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await shipEach(wal, shipper, 1)
  })

  it('keeps every shipped entry restorable while the promoted log uploads its segment again', async () => {
    const { fixture, wal, shipper } = await shippedLog()
    for (let i = 0; i < 3; i++) await fill(wal, 1, 40_000)
    await shipper.flush()
    const promoted = await fixture.promoted()
    const connection = fixture.connect()
    const restorable: number[] = []
    connection.after = async ({ kind }) => kind === 'put' && restorable.push((await fixture.restore()).lastIndex)
    await fixture.ship(promoted, { objectMaxBytes: 64 << 10 }, connection)
    expect(restorable).toEqual([3, 3, 3, 3])
  })
})

it.each([false, true])(
  'survives a crash at each step of the first append to an empty log (empty segment: %s)',
  async rotates => {
    const { fixture, wal, shipper, store } = await shippedLog()
    await shipEach(wal, shipper, 2)
    if (rotates) await wal.rotate()
    await wal.truncateBefore(3, { keepHeld: false })
    await shipper.close()

    const fs = new SimulatedFileSystem()
    const { directory } = await fixture.restore({ promote: true, fileSystem: fs })
    const options = { directory, segmentMaxBytes: 16_384 }
    const promoted = await fixture.open(options, fs)
    const disks: SimulatedFileSystem[] = []
    fs.onOperation = ({ number: seed }) => void disks.push(fs.crashImage({ seed }), fs.killImage({ seed }))
    await promoted.append('first')
    fs.onOperation = undefined

    for (const disk of disks) {
      await using restarted = await fixture.open(options, disk)
      await restarted.append('next')
      expect([restarted.firstIndex, (await restarted.verify()).findings]).toEqual([3, []])
      await using successor = await fixture.ship(restarted, {}, new MemoryStore(new Map(store.objects)))
      expect(successor.shippedIndex).toBe(restarted.lastIndex)
    }
  },
)
