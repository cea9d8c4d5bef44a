import { describe, expect, it } from 'vitest'
import { repairWal, verifyWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { flipBit, readUsedBytes } from '../helpers/small-log.js'
import { rejection } from '../helpers/waiting.js'

const directory = '/log'

/** Three segments of four entries each. Without close(), the watermark file ends at entry `watermark`. */
async function threeSegments(
  format: 'binary' | 'ndjson',
  isClosed: boolean,
  watermark = 11,
): Promise<{ fs: SimulatedFileSystem; paths: string[] }> {
  const fs = new SimulatedFileSystem()
  const clock = new ManualClock()
  const wal = await openLog(fs, { dsync: false, format, clock })
  for (let segment = 0; segment < 3; segment++) {
    if (segment > 0) await wal.rotate()
    for (let n = 0; n < 4; n++) if ((await wal.append(`entry ${segment}-${n}`)) === watermark) clock.advance(10)
  }
  if (isClosed) await wal.close()
  const left = isClosed ? fs : fs.kill()
  const names = (await left.list(directory)).filter(name => name.endsWith('.wal')).sort()
  return { fs: left, paths: names.map(name => `${directory}/${name}`) }
}

type Mutation = (fs: SimulatedFileSystem, paths: string[]) => void
const remove =
  (...at: number[]): Mutation =>
  (fs, paths) => {
    for (const i of at) fs.remove(paths[i]!)
  }
const flip =
  (at: number, what: string): Mutation =>
  (fs, paths) =>
    flipBit(fs, paths[at]!, fs.contents(paths[at]!).indexOf(what))
const shorten =
  (at: number): Mutation =>
  (fs, paths) =>
    fs.place(paths[at]!, readUsedBytes(fs, paths[at]!).subarray(0, -40))
const corruptHeader =
  (at: number): Mutation =>
  (fs, paths) =>
    flipBit(fs, paths[at]!, 60)

/** Name, shutdown kinds, mutation, affected range, and whether salvage recovers that range. */
const cases: [string, 'closed' | 'both', Mutation, [number, number], { saved?: true }][] = [
  ['first segment missing', 'both', remove(0), [1, 4], {}],
  ['middle segment missing', 'both', remove(1), [5, 8], {}],
  ['last segment missing', 'closed', remove(2), [9, 12], {}],
  ['first two segments missing', 'both', remove(0, 1), [1, 8], {}],
  ['last two segments missing', 'closed', remove(1, 2), [5, 12], {}],
  ['all segments missing', 'closed', remove(0, 1, 2), [1, 12], {}],
  ['a bit of the last entry is flipped', 'closed', flip(2, 'entry 2-3'), [12, 12], {}],
  ['middle segment truncated', 'both', shorten(1), [8, 8], {}],
  ['last segment truncated', 'closed', shorten(2), [12, 12], {}],
  ['middle header corrupt', 'both', corruptHeader(1), [5, 8], { saved: true }],
  ['last header corrupt', 'closed', corruptHeader(2), [9, 12], { saved: true }],
]

describe.each(['binary', 'ndjson'] as const)(
  'open, verify and repair report the same index range, format %s',
  format => {
    for (const [what, when, mutate, [firstIndex, lastIndex], { saved }] of cases)
      it.each(when === 'both' ? [true, false] : [true])(`${what}, clean shutdown: %s`, async isClosed => {
        const { fs, paths } = await threeSegments(format, isClosed)
        mutate(fs, paths)
        const lost = { firstIndex, lastIndex }
        expect((await verifyWal(directory, { fileSystem: fs })).findings).toMatchObject([lost])
        const { findings, lostRanges } = await repairWal(directory, { strategy: 'salvage', fileSystem: fs })
        expect(findings).toMatchObject([lost])
        expect(lostRanges).toMatchObject(saved ? [] : [lost])
        const error = await rejection(openLog(fs))
        expect(error).toMatchObject({ code: 'WAL_CORRUPT', ...lost })
      })

    it('bit flip in durable data after a crash', async () => {
      const { fs, paths } = await threeSegments(format, false)
      flip(2, 'entry 2-1')(fs, paths)
      const lost = { firstIndex: 10, lastIndex: 10 }
      expect((await verifyWal(directory, { fileSystem: fs })).findings).toMatchObject([lost])
      expect(await rejection(openLog(fs))).toMatchObject(lost)
    })

    it.each([
      [8, /unknown .* 9/],
      [9, /entry 9 at least/],
      [11, /9 to 11 at least/],
    ])('does not claim an exact range if the watermark is at entry %i', async (watermark, message) => {
      const { fs, paths } = await threeSegments(format, false, watermark)
      fs.remove(paths[2]!)
      const [finding] = (await verifyWal(directory, { fileSystem: fs })).findings
      expect(finding!.message).toMatch(message)
    })

    it('salvages entries that end in zeros from a corrupt last commit', async () => {
      const fs = new SimulatedFileSystem()
      const wal = await openBytes(fs, { dsync: false, format })
      await wal.appendBatch(['first', 'corrupted', 'a', Buffer.alloc(100)])
      await wal.close()
      const name = (await fs.list(directory)).find(one => one.endsWith('.wal'))!
      const stored = format === 'binary' ? 'corrupted' : Buffer.from('corrupted').toString('base64')
      flipBit(fs, `${directory}/${name}`, fs.contents(`${directory}/${name}`).indexOf(stored))
      const { lostRanges } = await repairWal(directory, { strategy: 'salvage', fileSystem: fs })
      expect(lostRanges).toMatchObject([{ firstIndex: 2, lastIndex: 2 }])
    })
  },
)
