import { describe, expect, it } from 'vitest'
import { repairWal, verifyWal } from '../../src/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { flipBit, readUsedBytes } from '../helpers/small-log.js'
import { rejection } from '../helpers/waiting.js'

const directory = '/log'

/** Three segments of four entries each. */
async function threeSegments(
  format: 'binary' | 'ndjson',
  isClosed: boolean,
): Promise<{ fs: SimulatedFileSystem; paths: string[] }> {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { io: 'buffered', format })
  for (let segment = 0; segment < 3; segment++) {
    if (segment > 0) await wal.rotate()
    for (let n = 0; n < 4; n++) await wal.append(`entry ${segment}-${n}`)
  }
  if (isClosed) await wal.close()
  const left = isClosed ? fs : fs.kill()
  const names = (await left.list(directory)).filter(name => name.endsWith('.wal')).sort()
  return { fs: left, paths: names.map(name => `${directory}/${name}`) }
}

type Damage = (fs: SimulatedFileSystem, paths: string[]) => void
const remove =
  (...at: number[]): Damage =>
  (fs, paths) => {
    for (const i of at) fs.remove(paths[i]!)
  }
const flip =
  (at: number, what: string): Damage =>
  (fs, paths) =>
    flipBit(fs, paths[at]!, fs.contents(paths[at]!).indexOf(what))
const shorten =
  (at: number): Damage =>
  (fs, paths) =>
    fs.place(paths[at]!, readUsedBytes(fs, paths[at]!).subarray(0, -40))
const spoilHeader =
  (at: number): Damage =>
  (fs, paths) =>
    flipBit(fs, paths[at]!, 60)

/** What is lost, and, where salvaging saves it all the same, nothing of it. */
const cases: [string, 'closed' | 'both', Damage, [number, number], { saved?: true }][] = [
  ['the first segment is gone', 'both', remove(0), [1, 4], {}],
  ['the middle one is gone', 'both', remove(1), [5, 8], {}],
  ['the newest is gone', 'closed', remove(2), [9, 12], {}],
  ['the first two are gone', 'both', remove(0, 1), [1, 8], {}],
  ['the last two are gone', 'closed', remove(1, 2), [5, 12], {}],
  ['all are gone', 'closed', remove(0, 1, 2), [1, 12], {}],
  ['a bit of the last entry is flipped', 'closed', flip(2, 'entry 2-3'), [12, 12], {}],
  ['the middle one is short', 'both', shorten(1), [8, 8], {}],
  ['the newest is short', 'closed', shorten(2), [12, 12], {}],
  ['the header of the middle one is damaged', 'both', spoilHeader(1), [5, 8], { saved: true }],
  ['the header of the newest is damaged', 'closed', spoilHeader(2), [9, 12], { saved: true }],
]

describe.each(['binary', 'ndjson'] as const)(
  'opening, verifying and repairing name the same lost entries, format %s',
  format => {
    for (const [what, when, inflict, [firstIndex, lastIndex], { saved }] of cases)
      it.each(when === 'both' ? [true, false] : [true])(`${what}, closed in order: %s`, async isClosed => {
        const { fs, paths } = await threeSegments(format, isClosed)
        inflict(fs, paths)
        const lost = { firstIndex, lastIndex }
        expect((await verifyWal(directory, { fileSystem: fs })).findings).toMatchObject([lost])
        const { findings, lostRanges } = await repairWal(directory, { strategy: 'salvage', fileSystem: fs })
        expect(findings).toMatchObject([lost])
        expect(lostRanges).toMatchObject(saved ? [] : [lost])
        const error = await rejection(openLog(fs))
        expect(error).toMatchObject({ code: 'WAL_CORRUPT', ...lost })
      })

    it('a bit flipped below what is known to be durable, in a log that was not closed', async () => {
      const { fs, paths } = await threeSegments(format, false)
      flip(2, 'entry 2-1')(fs, paths)
      const lost = { firstIndex: 10, lastIndex: 10 }
      expect((await verifyWal(directory, { fileSystem: fs })).findings).toMatchObject([lost])
      expect(await rejection(openLog(fs))).toMatchObject(lost)
    })

    it('says at least, and that nothing is known, where only bounds are', async () => {
      const { fs, paths } = await threeSegments(format, false)
      fs.remove(paths[2]!)
      const [finding] = (await verifyWal(directory, { fileSystem: fs })).findings
      expect(finding!.message).toMatch(/from entry 9 on if anything|9 to \d+ at least/)
    })

    it('salvages the last entries of a log whose last commit is damaged, zeros at their ends and all', async () => {
      const fs = new SimulatedFileSystem()
      const wal = await openBytes(fs, { io: 'buffered', format })
      await wal.appendBatch(['first', 'damaged', 'a', Buffer.alloc(100)])
      await wal.close()
      const name = (await fs.list(directory)).find(one => one.endsWith('.wal'))!
      const stored = format === 'binary' ? 'damaged' : Buffer.from('damaged').toString('base64')
      flipBit(fs, `${directory}/${name}`, fs.contents(`${directory}/${name}`).indexOf(stored))
      const { lostRanges } = await repairWal(directory, { strategy: 'salvage', fileSystem: fs })
      expect(lostRanges).toMatchObject([{ firstIndex: 2, lastIndex: 2 }])
    })
  },
)
