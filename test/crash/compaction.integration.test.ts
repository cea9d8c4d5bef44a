import assert from 'node:assert/strict'
import { describe, expect, it } from 'vitest'
import type { Entry, Wal } from '../../src/index.js'
import type { SimulatedFault } from '../../src/testing/index.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { isModifying } from '../../src/testing/simulation/operation.js'
import { openLog } from '../helpers/open-log.js'
import { IS_SOAK } from '../helpers/tier.js'
import { filesWith, fill } from '../log/compaction/fixture.js'

const OPTIONS = { reserveBytes: 0, sync: 'never' } as const
const POWER_LOSSES = IS_SOAK ? 30 : 3

/** A log with deleted, head-truncated and tail-truncated entries. Its deletion is committed but not yet durable. */
async function prepare(fs: SimulatedFileSystem) {
  const wal = await openLog(fs, OPTIONS)
  await wal.append('SECRET head', { key: 'head' })
  await fill(wal)
  await wal.appendBatch(['public last', 'SECRET tail'], { producer: { id: 'source', sequence: 1 } })
  await wal.truncateAfter(14)
  await wal.truncateBefore(2)
  await wal.append('SECRET active', { key: 'gone' })
  await wal.sync()
  await wal.deleteKey('gone', 'tombstone')
  return { wal, entries: await wal.replay().toArray() }
}

const isLive = ({ data }: Entry<string>) => !data.includes('SECRET')

/** Opens what a crash or fault left, checks it, and completes the compaction. */
async function check(fs: SimulatedFileSystem, entries: Entry<string>[], wasCompacted = false): Promise<void> {
  await using wal = await openLog(fs, OPTIONS)
  const found = await wal.replay().toArray()
  assert.deepEqual((await wal.verify()).findings, [])
  if (wal.lastIndex < entries.at(-1)!.index) return assert.deepEqual(found, entries.slice(0, -1), 'erased too early')
  assert.deepEqual(
    found,
    entries.filter(entry => isLive(entry) || found.some(({ index }) => index === entry.index)),
  )
  assert.deepEqual(await wal.versions('gone'), { first: 9, last: 8 })
  assert.equal((await wal.replay({ key: 'kept' }).toArray()).length, 6)
  if (wasCompacted) assert.deepEqual(await filesWith(fs), [], 'an erasure was undone')
  await wal.compact()
  assert.deepEqual(await filesWith(fs), [])
  assert.deepEqual(await wal.replay().toArray(), entries.filter(isLive))
}

/** The states after a kill and after several power losses, at every operation of `work`. */
async function crashImages(fs: SimulatedFileSystem, work: () => Promise<unknown>): Promise<SimulatedFileSystem[]> {
  const images: SimulatedFileSystem[] = []
  fs.onOperation = () => {
    images.push(fs.killImage({ seed: images.length }))
    // Seed 0 loses everything that was not synced.
    for (let i = 0; i < POWER_LOSSES; i++) images.push(fs.crashImage({ seed: i === 0 ? 0 : images.length }))
  }
  await work()
  fs.onOperation = undefined
  return images
}

describe('compact()', { timeout: IS_SOAK ? 600_000 : 120_000 }, () => {
  it('leaves a valid log after a power loss or kill at any operation, and the next call completes it', async () => {
    const fs = new SimulatedFileSystem()
    const { wal, entries } = await prepare(fs)
    const images = await crashImages(fs, () => wal.compact())
    expect(images.length).toBeGreaterThan(150)
    for (const image of images) await check(image, entries)
    for (let seed = 0; seed < 10; seed++) await check(fs.crashImage({ seed }), entries, true)
    await wal.close()
  })

  it('loses entries in that simulation if the new file is not synced', async () => {
    const fs = new SimulatedFileSystem()
    const { wal, entries } = await prepare(fs)
    const open = fs.open.bind(fs)
    fs.open = async (path, mode, options) => {
      const file = await open(path, mode, options)
      return path.endsWith('compact.tmp') ? Object.assign(file, { sync: async () => undefined }) : file
    }
    const images = await crashImages(fs, () => wal.compact())
    const checkAll = async () => {
      for (const image of images) await check(image, entries)
    }
    await expect(checkAll()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await wal.close()
  })

  it('applies a deletion that reuses an index after a crash at any operation of truncateAfter()', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openLog(fs, OPTIONS)
    await wal.appendBatch(['one', 'two', 'three', 'four', 'five'])
    await wal.compact()
    for (const image of await crashImages(fs, () => wal.truncateAfter(1))) {
      await using recovered = await openLog(image, OPTIONS)
      await recovered.append('SECRET', { key: 'gone' })
      await recovered.deleteKey('gone', 'tombstone')
      await recovered.compact()
      expect(await filesWith(image)).toEqual([])
    }
    await wal.close()
  })

  it.each<SimulatedFault>([{ error: 'EIO' }, { error: 'EIO', applied: true }, { error: 'ENOSPC', sticky: true }])(
    'leaves a valid log after %j at any modifying operation',
    async fault => {
      for (let nth = 1; ; nth++) {
        const fs = new SimulatedFileSystem()
        const { wal, entries } = await prepare(fs)
        const armed = fs.failNth(nth, { ...fault, filter: ({ kind }) => isModifying(kind) })
        const code = await wal.compact().then(
          () => undefined,
          error => error.code,
        )
        fs.clearFaults()
        expect([undefined, 'WAL_IO', 'WAL_NO_SPACE', 'WAL_FAILED'], `operation ${nth}`).toContain(code)
        await check(fs.crashImage({ seed: nth }), entries, code === undefined)
        await expectRetrySucceeds(fs, wal)
        if (armed.fired === 0) return expect(nth).toBeGreaterThan(40)
      }
    },
  )

  it('leaves a valid log and no open file after close() at any operation', async () => {
    for (let nth = 1; ; nth++) {
      const fs = new SimulatedFileSystem()
      const { wal, entries } = await prepare(fs)
      let left = nth
      fs.onOperation = () => {
        if (--left === 0) queueMicrotask(() => void wal.close())
      }
      await wal.compact().catch(error => expect(error.code).toBe('WAL_CLOSED'))
      const wasClosed = left <= 0
      await wal.close()
      expect([fs.openFiles, (await fs.list('/log')).includes('compact.tmp')], `operation ${nth}`).toEqual([0, false])
      await check(fs.crashImage({ seed: nth }), entries)
      if (!wasClosed) return
    }
  })
})

async function expectRetrySucceeds(fs: SimulatedFileSystem, wal: Wal<string>): Promise<void> {
  if (wal.status !== 'failed') {
    await wal.resume()
    await wal.compact()
    expect(await filesWith(fs)).toEqual([])
  }
  await wal.close()
}
