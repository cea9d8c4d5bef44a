import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Wal } from '../../../src/index.js'
import { RESERVE_NAMES } from '../../../src/segments/model/name.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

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

async function crashWhenFull(fs: SimulatedFileSystem): Promise<SimulatedFileSystem> {
  await appendUntilPaused(await open(fs))
  return fs.kill()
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

describe('a large reserve', () => {
  const reserveBytes = 4 << 20

  it.each([1, 4])('exposes little to other programs when %i checkpoints use it at once', async length => {
    const fs = new SimulatedFileSystem()
    await using wal = await open(fs, reserveBytes)
    fs.capacityBytes = fs.usedBytes
    await Promise.all(Array.from({ length }, (_, i) => wal.consumer(`job-${i}`).checkpoint()))
    expect(await reservedBytes(fs)).toBe(reserveBytes - (64 << 10))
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
