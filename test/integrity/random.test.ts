import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { repairWal, verifyWal } from '../../src/index.js'
import { directory, openBytes } from '../helpers/open-log.js'
import { readAll } from '../helpers/small-log.js'
import { closedImage, type Files, type Image, killedImage, restore, withFile } from './image.js'
import { judge } from './judge.js'

/** Random by a committed seed; other seeds and more runs by the environment. */
const seed = Number(process.env['WALRUS_FUZZ_SEED'] ?? 20261122)
const numRuns = Number(process.env['WALRUS_FUZZ_RUNS'] ?? 250)
const MEBIBYTE = 1 << 20

interface Damage {
  file: number
  kind: 'noise' | 'zeros' | 'cut' | 'insert' | 'move' | 'copy' | 'delete'
  from: number
  to: number
  length: number
  noise: Uint8Array
}
const fraction = fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true })
const damage: fc.Arbitrary<Damage> = fc.record({
  file: fc.nat(10),
  kind: fc.constantFrom('noise', 'zeros', 'cut', 'insert', 'move', 'copy', 'delete'),
  from: fraction,
  to: fraction,
  length: fc.integer({ min: 1, max: 600 }),
  noise: fc.uint8Array({ minLength: 1, maxLength: 64 }),
})

/** Half of the damage hits the commits, which are a small part of the bytes. */
function place(bytes: Buffer, at: number): number {
  const content = 4096
  if (bytes.length <= content || at < 0.5) return Math.floor(at * 2 * bytes.length)
  return content + Math.floor((at - 0.5) * 2 * (bytes.length - content))
}

function inflict(files: Files, { file, kind, from, to, length, noise }: Damage): Files {
  const paths = [...files.keys()].filter(path => !path.endsWith('/lock'))
  const path = paths[file % paths.length]!
  const bytes = files.get(path)!
  if (bytes.length === 0) return files
  const [a, b] = [place(bytes, from), place(bytes, to)]
  const changed = Buffer.from(bytes)
  if (kind === 'delete') return withFile(files, path, undefined)
  if (kind === 'cut') return withFile(files, path, changed.subarray(0, a))
  if (kind === 'insert') return withFile(files, path, Buffer.concat([bytes.subarray(0, a), noise, bytes.subarray(a)]))
  if (kind === 'zeros') changed.fill(0, a, Math.min(a + length, changed.length))
  if (kind === 'noise') changed.set(noise.subarray(0, bytes.length - a), a)
  if (kind === 'move') bytes.copy(changed, b, a, a + length)
  if (kind === 'copy') {
    const other = paths[(file + 1) % paths.length]!
    return withFile(files, other, bytes)
  }
  return withFile(files, path, changed)
}

const check = (test: (damages: Damage[]) => Promise<void>) =>
  fc.assert(fc.asyncProperty(fc.array(damage, { minLength: 1, maxLength: 3 }), test), { seed, numRuns })

const inflictAll = (image: Image, damages: Damage[]) => damages.reduce(inflict, image.files)

/** An image without any file of a log left is a new log. */
const isLog = (files: Files) => [...files.keys()].some(path => path.endsWith('.wal') || path.endsWith('/manifest'))

describe('random damage', () => {
  it('to a closed log never loses or invents an entry in silence', async () => {
    const image = await closedImage()
    const seen: Record<string, number> = {}
    const before = process.memoryUsage.rss()
    await check(async damages => {
      const files = inflictAll(image, damages)
      if (!isLog(files)) return
      const { kind } = await judge(files, image)
      seen[kind] = (seen[kind] ?? 0) + 1
      expect(kind).not.toBe('left-out')
    })
    console.log(`random damage to a closed log: ${JSON.stringify(seen)}`)
    // No length that a damaged file holds is believed before it is checked.
    expect(process.memoryUsage.rss() - before).toBeLessThan(256 * MEBIBYTE)
  })

  it('to a killed log neither, but for what is above the proven end', async () => {
    const image = await killedImage()
    await check(async damages => {
      const files = inflictAll(image, damages)
      if (isLog(files)) await judge(files, image)
    })
  })

  it('is found by verifyWal whenever opening or reading fails', async () => {
    const image = await closedImage()
    await check(async damages => {
      const files = inflictAll(image, damages)
      if (!isLog(files)) return
      const outcome = await judge(files, image)
      const report = await verifyWal(directory, { fileSystem: await restore(files) })
      if (outcome.kind === 'refused') expect(report.ok).toBe(false)
      else expect(report.entries).toBe(image.entries.length)
      expect(report.entries).toBeLessThanOrEqual(image.entries.length)
    })
  })

  it('leaves a log that repairWal makes whole again, with none but right entries', async () => {
    const image = await closedImage()
    await check(async damages => {
      const files = inflictAll(image, damages)
      if (!isLog(files)) return
      for (const strategy of ['salvage', 'truncate-at-damage'] as const) {
        const fs = await restore(files)
        const report = await repairWal(directory, { strategy, dryRun: false, output: '/out', fileSystem: fs })
        const verified = await verifyWal('/out', { fileSystem: fs })
        expect(verified.entries).toBe(report.keptEntries)
        expect(verified.findings.every(({ kind }) => kind === 'gap')).toBe(true)
        const wal = await openBytes(fs, { directory: '/out', io: 'buffered' })
        const lost = report.lostRanges.reduce((sum, { count }) => sum + count, 0)
        const wanted = new Map(image.entries.map(entry => [entry.index, entry.data]))
        for (const { index, data } of await readAll(wal, { skipGaps: true })) expect(data).toBe(wanted.get(index))
        if (report.findings.length === 0) expect(report.keptEntries + lost).toBe(image.entries.length)
      }
    })
  })
})
