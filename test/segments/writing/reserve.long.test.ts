import { pipeline } from 'node:stream/promises'
import { firstValueFrom } from 'rxjs'
import { describe, expect, it, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { snapshotStore, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { RESERVE_NAMES } from '../../../src/segments/model/name.js'
import { Reserve } from '../../../src/segments/writing/reserve.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { turns, walError } from '../../helpers/waiting.js'

const RESERVE_BYTES = 256 << 10
const SEGMENT_HEADER_BYTES = 4096

const smallDisk = () => new SimulatedFileSystem({ capacityBytes: 1 << 19 })
const open = (fs: SimulatedFileSystem, reserveBytes = RESERVE_BYTES) =>
  openLog(fs, { clock: new ManualClock(), reserveBytes, segmentMaxBytes: 64 << 10 })

/** Resolves with the number of entries that were stored. */
async function appendUntilPaused(wal: Wal<string>): Promise<number> {
  const before = wal.committedIndex
  const paused = new Promise(resolve => wal.once('pause', resolve))
  while (wal.status === 'open') await Promise.race([wal.append('x'.repeat(4000)), paused])
  return wal.committedIndex - before
}

async function crashWhenFull(fs: SimulatedFileSystem, reserveBytes?: number): Promise<SimulatedFileSystem> {
  const wal = await open(fs, reserveBytes)
  await appendUntilPaused(wal)
  const afterKill = fs.kill()
  // This cannot reach the new disk. It returns the paused commit's buffer to the pool that later tests use.
  await wal.close().catch(() => undefined)
  return afterKill
}

async function reservedBytes(fs: SimulatedFileSystem): Promise<number> {
  const files = await Promise.all(RESERVE_NAMES.map(name => fs.stat(`${directory}/${name}`)))
  return files.reduce((sum, file) => sum + (file?.size ?? 0), 0)
}

describe('the reserve on a full disk', () => {
  it('pays for only one segment in a crash loop, so that the log can still free the disk', async () => {
    let fs = smallDisk()
    for (let run = 0; run < 10; run++) fs = await crashWhenFull(fs)
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES - SEGMENT_HEADER_BYTES)

    await using wal = await open(fs)
    await wal.truncateBefore(wal.lastIndex)
    await wal.append('fits')
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)
  })

  it('keeps what a recovery has left of it through a clean restart', async () => {
    const fs = await crashWhenFull(smallDisk())
    await (await open(fs)).close()
    await (await open(fs)).close()
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES - SEGMENT_HEADER_BYTES)
  })

  it('is taken back if it was too small for a recovery', async () => {
    const before = new SimulatedFileSystem()
    const wal = await openLog(before, { clock: new ManualClock(), reserveBytes: RESERVE_BYTES, sync: 'never' })
    await wal.append('x'.repeat(2 * RESERVE_BYTES))
    const fs = before.kill()
    fs.capacityBytes = fs.usedBytes

    const { message } = await walError(open(fs), 'WAL_NO_SPACE')
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)

    fs.capacityBytes += Number(/recovery needs (\d+) bytes/.exec(message)![1])
    await using recovered = await open(fs)
    expect(recovered.lastIndex).toBe(1)
  })
})

describe('the default reserve', () => {
  const MIB = 1 << 20
  const large = 'x'.repeat(MIB)
  const openDefault = (fs: SimulatedFileSystem, options = {}) => openLog(fs, { clock: new ManualClock(), ...options })

  it.each([true, false])('covers a kill at any write or sync of a pipeline, with O_DSYNC: %s', async supportsDsync => {
    const fs = new SimulatedFileSystem({ supportsDsync })
    await using wal = await openLog(fs)
    const kills: { image: SimulatedFileSystem; acknowledged: number }[] = []
    fs.slow = ({ kind }) => (kind === 'write' ? turns(10) : undefined)
    fs.onOperation = ({ kind }) => {
      if (kind === 'write' || kind === 'sync')
        kills.push({ image: fs.killImage({ seed: 0 }), acknowledged: wal.committedIndex })
    }
    await pipeline(Array(1000).fill('x'.repeat(10_000)), wal.writable())
    fs.onOperation = undefined
    expect(await reservedBytes(fs)).toBeGreaterThan(MIB)

    for (const { image, acknowledged } of kills) {
      image.capacityBytes = image.usedBytes
      await using recovered = await openDefault(image)
      expect(recovered.lastIndex).toBeGreaterThanOrEqual(acknowledged)
      expect(await reservedBytes(image)).toBeLessThanOrEqual(RESERVE_BYTES)
    }
  })

  it.each([
    { options: {}, entry: 'x'.repeat(100_000), bytes: RESERVE_BYTES },
    { options: {}, entry: large, bytes: RESERVE_BYTES + MIB },
    { options: { reserveBytes: RESERVE_BYTES }, entry: large, bytes: RESERVE_BYTES },
    { options: { retention: { maxBytes: 8 * MIB } }, entry: large, bytes: RESERVE_BYTES + MIB / 2 },
  ])('has $bytes bytes with the options $options, until close()', async ({ options, entry, bytes }) => {
    const fs = new SimulatedFileSystem()
    const wal = await openDefault(fs, options)
    await wal.append(entry)
    expect(await reservedBytes(fs)).toBe(bytes)
    await wal.close()
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)
  })

  it('gives its growth to an append, without a pause or a deletion', async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openDefault(fs, { retention: { maxSegments: 9, whenFull: 'drop-oldest' } })
    const onPause = vi.fn()
    wal.on('pause', onPause)
    await wal.append('first')
    await wal.rotate()
    await wal.append(large)
    fs.capacityBytes = fs.usedBytes

    await wal.append(large.slice(100_000))
    expect([wal.firstIndex, await reservedBytes(fs), onPause.mock.calls]).toEqual([1, RESERVE_BYTES, []])
  })

  async function openGrownOnFullDisk() {
    const fs = new SimulatedFileSystem()
    const wal = await openDefault(fs)
    await wal.append('secret', { key: 'person' })
    await wal.deleteKey('person', 'erased')
    await wal.rotate()
    await wal.append(large)
    await wal.append('small')
    fs.capacityBytes = fs.usedBytes
    return { fs, wal }
  }

  const saveStore = (wal: Wal<string>, fileSystem: SimulatedFileSystem) =>
    snapshotStore<string>(`${directory}/snapshots/state`, { fileSystem }).save(wal, 4, large.slice(MIB / 2))

  it.each([
    { call: 'rotate()', run: (wal: Wal<string>) => wal.rotate(), result: { lastIndex: 4 } },
    { call: 'compact()', run: (wal: Wal<string>) => wal.compact(), result: { erasedEntries: 1, heldBy: [] } },
    { call: 'a snapshot store', run: saveStore, result: { index: 4 } },
  ])('gives its growth to $call', async ({ run, result }) => {
    const { fs, wal } = await openGrownOnFullDisk()
    expect(await run(wal, fs)).toMatchObject(result)
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)
    await wal.close()
  })

  it('gives its growth to the save of a view', async () => {
    const { fs, wal } = await openGrownOnFullDisk()
    fs.capacityBytes += 64 << 10
    const initial = () => large.slice(MIB / 2)
    const view = scanLog(wal, 'state', { initial, evolve: state => state, onDelete: state => state })
    view.subscribe()
    await firstValueFrom(view)
    expect(await wal.compact()).toMatchObject({ erasedEntries: 1, heldBy: [] })
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)
    await wal.close()
  })

  it('keeps its fixed part from a snapshot that does not fit', async () => {
    const { fs, wal } = await openGrownOnFullDisk()
    const store = snapshotStore<string>(`${directory}/snapshots/state`, { fileSystem: fs })
    await expect(store.save(wal, 4, large + large)).rejects.toMatchObject({ code: 'WAL_NO_SPACE' })
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)
    await wal.close()
  })

  it('does not grow at each write to a full disk, but grows again later', async () => {
    const fs = new SimulatedFileSystem({ capacityBytes: 2 * MIB })
    await using wal = await openDefault(fs)
    await wal.append(large)
    fs.capacityBytes = Infinity
    await wal.append(large)
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES)
    for (let i = 0; i < 16; i++) await wal.append(large)
    expect(await reservedBytes(fs)).toBe(RESERVE_BYTES + MIB)
  })

  it('frees the growth of a killed process, even if an empty file comes before a long one', async () => {
    const before = new SimulatedFileSystem()
    const wal = await openDefault(before)
    await wal.append(large)
    await wal.append('small')
    const fs = before.kill()
    fs.place(`${directory}/${RESERVE_NAMES[0]}`, Buffer.alloc(0))
    fs.capacityBytes = fs.usedBytes

    await using recovered = await openDefault(fs)
    expect([recovered.lastIndex, await reservedBytes(fs)]).toEqual([2, RESERVE_BYTES])
  })
})

describe('a large reserve', () => {
  const reserveBytes = 4 << 20

  it.each([1, 4])('exposes little to other programs when %i checkpoints use it at once', async length => {
    const fs = new SimulatedFileSystem()
    await using wal = await open(fs, reserveBytes)
    fs.capacityBytes = fs.usedBytes
    await Promise.all(Array.from({ length }, (_, i) => wal.consumer(`job-${i}`).checkpoint()))
    expect(await reservedBytes(fs)).toBe(reserveBytes - (64 << 10))
  })

  const openDroppingOldest = (fs: SimulatedFileSystem, segmentMaxBytes: number) =>
    openLog(fs, {
      reserveBytes,
      segmentMaxBytes,
      retention: { deleteConsumed: true, holdForConsumers: ['uplink'], whenFull: 'drop-oldest' },
    })

  async function appendLarge(wal: Wal<string>, count: number): Promise<void> {
    for (let i = 0; i < count; i++) await wal.append('x'.repeat(20_000))
  }

  it("costs 'drop-oldest' one segment if another program takes what a checkpoint has released", async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openDroppingOldest(fs, 256 << 10)
    await wal.consumer('uplink').checkpoint()
    await appendLarge(wal, 75)
    const secondSegment = wal.segments()[1]!
    fs.capacityBytes = fs.usedBytes
    await wal.consumer('audit').checkpoint()
    fs.capacityBytes = fs.usedBytes

    while (wal.firstIndex === 1) await appendLarge(wal, 1)
    expect(wal.firstIndex).toBe(secondSegment.firstIndex)
  })

  it.each([32 << 10, 256 << 10])('is refilled after each use from segments of %i bytes', async segmentMaxBytes => {
    const capacityBytes = reserveBytes + (1 << 20)
    const fs = new SimulatedFileSystem({ capacityBytes })
    await using wal = await openDroppingOldest(fs, segmentMaxBytes)
    await appendLarge(wal, 60)

    for (let round = 0; round < 3; round++) {
      fs.capacityBytes = fs.usedBytes
      for (let job = 0; job < 12; job++) await wal.consumer(`job-${round}-${job}`).checkpoint()
      expect(await reservedBytes(fs)).toBeLessThan(reserveBytes)
      fs.capacityBytes = capacityBytes
      await appendLarge(wal, 30)
      expect(await reservedBytes(fs)).toBe(reserveBytes)
    }
  })

  it('pays for only one segment in a crash loop', async () => {
    let fs = new SimulatedFileSystem({ capacityBytes: reserveBytes + (256 << 10) })
    for (let run = 0; run < 6; run++) fs = await crashWhenFull(fs, reserveBytes)
    expect(await reservedBytes(fs)).toBe(reserveBytes - SEGMENT_HEADER_BYTES)
  })

  it('takes back a release that has overlapped a refill', async () => {
    const fs = new SimulatedFileSystem()
    await (await open(fs, reserveBytes)).close()
    const logger = { debug() {}, info() {}, warn() {}, error() {} }
    const reserve = new Reserve({ fs, directory, bytes: reserveBytes, logger })
    const openFile = fs.open.bind(fs)
    vi.spyOn(fs, 'open').mockImplementationOnce(async (...args) => {
      void reserve.fill()
      await turns(50)
      return openFile(...args)
    })

    const failsOnce = vi.fn(async () => {}).mockRejectedValueOnce(new Error('no space'))
    await reserve.use(failsOnce, () => true)
    await reserve.fill()
    expect(await reservedBytes(fs)).toBe(reserveBytes)
  })

  it('gives a recovery more than one file', async () => {
    const before = new SimulatedFileSystem()
    const wal = await openLog(before, { clock: new ManualClock(), reserveBytes, sync: 'never' })
    await wal.append('x'.repeat(3.5 * 2 ** 20))
    const fs = before.kill()
    fs.capacityBytes = fs.usedBytes

    await using recovered = await open(fs, reserveBytes)
    expect(recovered.lastIndex).toBe(1)
  })
})

describe('a reserve that is larger than the disk', () => {
  it.each([768 << 10, 4 << 20])('leaves space for appends, with %i bytes', async reserveBytes => {
    await using wal = await open(smallDisk(), reserveBytes)
    expect(await appendUntilPaused(wal)).toBeGreaterThan(10)
  })

  it.each(['close', 'crash'])('leaves space for appends if a kill interrupted its write, after a %s', async end => {
    const before = smallDisk()
    const previous = await open(before, 0)
    await previous.append('first')
    if (end === 'close') await previous.close()
    const fs = before.kill()
    fs.place(`${directory}/${RESERVE_NAMES[0]}`, Buffer.alloc(fs.capacityBytes - fs.usedBytes, 1))

    await using wal = await open(fs, 4 << 20)
    expect(await appendUntilPaused(wal)).toBeGreaterThan(10)
  })

  it('leaves space for appends if it replaces a smaller one after a crash', async () => {
    await using wal = await open(await crashWhenFull(smallDisk()), 4 << 20)
    await wal.truncateBefore(wal.lastIndex)
    expect(await appendUntilPaused(wal)).toBeGreaterThan(10)
  })
})
