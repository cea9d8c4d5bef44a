import { describe, expect, it } from 'vitest'
import {
  decodeWatermark,
  encodeWatermark,
  type RecoveryStart,
  WATERMARK_MAGIC,
} from '../../../src/codec/metadata/manifest.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { TwoSlotFile } from '../../../src/file-system/two-slot-file.js'
import { nextTurn } from '../../../src/util/timers.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, type LogOptions, openLog } from '../../helpers/open-log.js'
import { flipBit, segmentsIn } from '../../helpers/small-log.js'
import { useTuning } from '../../helpers/use-tuning.js'

useTuning({ recoveryStartBytes: 2048, preallocation: { afterBytes: Infinity, maxBytes: 0 } })
const track = closeAfterEach(() => undefined)
const WATERMARK = `${directory}/watermark`
const COUNT = 60
const payload = (index: number) => `entry ${index} `.padEnd(1000, '.')

describe.each(['binary', 'ndjson'] as const)('recovery from the watermark, %s', format => {
  /** Writes one segment with two epochs, and returns the disk as a killed process leaves it. */
  async function killed({ producers = 0, ...options }: LogOptions & { producers?: number } = {}) {
    const [fs, clock] = [new SimulatedFileSystem(), new ManualClock()]
    await (await openLog(fs, { format, clock })).close()
    const wal = track(await openLog(fs, { clock, ...options }))
    for (let index = 1; index <= COUNT; index++) {
      const producer = index <= producers ? { id: `producer ${index}`.padEnd(100), sequence: index } : undefined
      await wal.append(payload(index), { term: index, timestamp: index === 3 ? 9000 : 1000 + index, producer })
    }
    await wal.sync()
    clock.advance(100)
    await nextTurn()
    const image = new SimulatedFileSystem()
    await image.createDirectory(directory)
    await image.syncDirectory('/')
    for (const name of await fs.list(directory))
      if (name !== 'consumers') image.place(`${directory}/${name}`, fs.contents(`${directory}/${name}`))
    return { image, path: (await segmentsIn(image))[0]! }
  }

  async function recover(image: SimulatedFileSystem) {
    const counting = new CountingFileSystem(image)
    const wal = track(await openLog(counting.fileSystem))
    const isFullScan = counting.bytes(/^readSync segment/) > COUNT * 1000
    const [{ firstIndex, lastIndex, bytes, firstTimestamp, lastTimestamp }] = wal.segments() as [never]
    const ids = await Promise.all([1, COUNT].map(index => wal.entryId(index)))
    const state = {
      firstIndex,
      lastIndex,
      bytes,
      firstTimestamp,
      lastTimestamp,
      ids,
      lastTerm: (await wal.get(await wal.append('next'))).term,
    }
    return { wal, isFullScan, state }
  }

  async function changeStart(image: SimulatedFileSystem, change: (start: RecoveryStart) => Partial<RecoveryStart>) {
    const opened = await TwoSlotFile.openUnshared(image, WATERMARK, WATERMARK_MAGIC)
    if (opened.kind !== 'ok') throw new Error(opened.kind)
    const watermark = decodeWatermark(Buffer.from(opened.payload))!
    Object.assign(watermark.recoveryStart!, change(watermark.recoveryStart!))
    await opened.file.write(encodeWatermark(watermark), { sync: true })
    await opened.file.close()
  }

  it.each<LogOptions>([{}, { dsync: false }, { sync: { intervalMs: 50 } }, { sync: 'never' }])(
    'reads only the end of the segment, with the result of a full scan: %j',
    async options => {
      const { image } = await killed(options)
      const withoutStart = image.crashImage({ seed: 1 })
      await changeStart(withoutStart, () => ({ commitOffset: 0 }))
      const [quick, full] = [await recover(image), await recover(withoutStart)]
      expect([quick.isFullScan, full.isFullScan]).toEqual([false, true])
      expect(quick.state).toEqual(full.state)
      expect(quick.state).toMatchObject({ lastIndex: COUNT, lastTimestamp: 9000, lastTerm: COUNT })
      expect((await quick.wal.verify()).ok).toBe(true)
    },
  )

  it.each([
    [5, false],
    [50, true],
  ])('keeps %d producers that last wrote before the start (full scan: %s)', async (producers, isFullScan) => {
    const recovered = await recover((await killed({ producers })).image)
    expect(recovered.isFullScan).toBe(isFullScan)
    expect([...(await recovered.wal.producers())]).toHaveLength(producers)
  })

  it.each<[string, (start: RecoveryStart) => Partial<RecoveryStart>]>([
    ['has the CRC of another history', ({ commitCrc }) => ({ commitCrc: (commitCrc ^ 1) >>> 0 })],
    ['has a wrong index', ({ index }) => ({ index: index - 1 })],
    ['names no commit', ({ commitOffset }) => ({ commitOffset: commitOffset + 8 })],
    ['is after the watermark', ({ offset }) => ({ offset: offset + 100_000 })],
  ])('scans the whole segment if the start %s', async (_, change) => {
    const { image } = await killed()
    await changeStart(image, change)
    expect(await recover(image)).toMatchObject({ isFullScan: true, state: { lastIndex: COUNT } })
  })

  it('fails if an entry between the start and the watermark is corrupt', async () => {
    const { image, path } = await killed()
    flipBit(image, path, image.contents(path).indexOf(payload(COUNT)))
    await expect(openLog(image)).rejects.toMatchObject({ code: 'WAL_CORRUPT', firstIndex: COUNT })
  })

  it('leaves older corruption to the read that meets it, and to verify()', async () => {
    const { image, path } = await killed()
    flipBit(image, path, image.contents(path).indexOf(payload(5)))
    const wal = track(await openLog(image))
    expect(await wal.append('next')).toBe(COUNT + 1)
    await expect(wal.get(5)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    await expect(wal.replay().toArray()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    expect((await wal.verify()).ok).toBe(false)
  })
})
