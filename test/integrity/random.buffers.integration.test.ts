import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { repairWal, verifyWal } from '../../src/extensions/admin/index.js'
import fc from '../helpers/fast-check.js'
import { directory, openBytes } from '../helpers/open-log.js'
import { closedImage, type Files, type Image, killedImage, restore, withFile } from '../helpers/segments/image.js'
import { readAll } from '../helpers/small-log.js'
import { IS_SOAK } from '../helpers/tier.js'
import { checkOutcome } from './outcome.js'

const seed = Number(process.env['WALRUS_FUZZ_SEED'] ?? 20261122)
const numRuns = Number(process.env['WALRUS_FUZZ_RUNS'] ?? (IS_SOAK ? 1000 : 80))
const MEBIBYTE = 1 << 20

interface Mutation {
  file: number
  kind: 'noise' | 'zeros' | 'truncate' | 'insert' | 'move' | 'copy' | 'delete'
  from: number
  to: number
  length: number
  noise: Uint8Array
}
const fraction = fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true })
const corruption: fc.Arbitrary<Mutation> = fc.record({
  file: fc.nat(10),
  kind: fc.constantFrom('noise', 'zeros', 'truncate', 'insert', 'move', 'copy', 'delete'),
  from: fraction,
  to: fraction,
  length: fc.integer({ min: 1, max: 600 }),
  noise: fc.uint8Array({ minLength: 1, maxLength: 64 }),
})

/** Aims half of the mutations at the commits, which are a small share of the file. */
function pickOffset(bytes: Buffer, at: number): number {
  const content = 4096
  if (bytes.length <= content || at < 0.5) return Math.floor(at * 2 * bytes.length)
  return content + Math.floor((at - 0.5) * 2 * (bytes.length - content))
}

function mutate(files: Files, { file, kind, from, to, length, noise }: Mutation): Files {
  const paths = [...files.keys()].filter(path => !path.endsWith('/lock'))
  const path = paths[file % paths.length]!
  const bytes = files.get(path)!
  if (bytes.length === 0) return files
  const [a, b] = [pickOffset(bytes, from), pickOffset(bytes, to)]
  const changed = Buffer.from(bytes)
  if (kind === 'delete') return withFile(files, path, undefined)
  if (kind === 'truncate') return withFile(files, path, changed.subarray(0, a))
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

const check = (test: (corruptions: Mutation[]) => Promise<void>) =>
  fc.assert(fc.asyncProperty(fc.array(corruption, { minLength: 1, maxLength: 3 }), test), { seed, numRuns })

const mutateAll = (image: Image, corruptions: Mutation[]) => corruptions.reduce(mutate, image.files)

/** A directory without a manifest or segments opens as a new log. */
const isLog = (files: Files) => [...files.keys()].some(path => path.endsWith('.wal') || path.endsWith('/manifest'))

/** Returns a function for the size of the largest Buffer since. The RSS would also count the garbage of all runs. */
function watchAllocations(): () => number {
  const spies = (['alloc', 'allocUnsafe', 'allocUnsafeSlow'] as const).map(name => vi.spyOn(Buffer, name))
  onTestFinished(() => void vi.restoreAllMocks())
  return () => spies.flatMap(({ mock }) => mock.calls).reduce((largest, [size]) => Math.max(largest, size), 0)
}

describe('random corruption', () => {
  it('never silently loses or changes an entry after a clean shutdown', async () => {
    const image = await closedImage()
    const seen: Record<string, number> = {}
    const largestAllocation = watchAllocations()
    await check(async corruptions => {
      const files = mutateAll(image, corruptions)
      if (!isLog(files)) return
      const { kind } = await checkOutcome(files, image)
      seen[kind] = (seen[kind] ?? 0) + 1
      expect(kind).not.toBe('torn')
    })
    console.log(`outcomes of random corruption: ${JSON.stringify(seen)}`)
    // A corrupt length field must not cause a large allocation.
    expect(largestAllocation()).toBeLessThan(4 * MEBIBYTE)
  })

  it('loses only entries not proven durable after a crash', async () => {
    const image = await killedImage()
    await check(async corruptions => {
      const files = mutateAll(image, corruptions)
      if (isLog(files)) await checkOutcome(files, image)
    })
  })

  it('is found by verifyWal whenever opening or reading fails', async () => {
    const image = await closedImage()
    await check(async corruptions => {
      const files = mutateAll(image, corruptions)
      if (!isLog(files)) return
      const outcome = await checkOutcome(files, image)
      const report = await verifyWal(directory, { fileSystem: await restore(files) })
      if (outcome.kind === 'rejected') expect(report.ok).toBe(false)
      else expect(report.entries).toBe(image.entries.length)
      expect(report.entries).toBeLessThanOrEqual(image.entries.length)
    })
  })

  it('is repaired into a valid log with only original entries', async () => {
    const image = await closedImage()
    await check(async corruptions => {
      const files = mutateAll(image, corruptions)
      if (!isLog(files)) return
      for (const strategy of ['salvage', 'truncate-at-damage'] as const) {
        const fs = await restore(files)
        const report = await repairWal(directory, { strategy, dryRun: false, output: '/out', fileSystem: fs })
        const verified = await verifyWal('/out', { fileSystem: fs })
        expect(verified.entries).toBe(report.keptEntries)
        expect(verified.findings.every(({ kind }) => kind === 'gap')).toBe(true)
        const wal = await openBytes(fs, { directory: '/out', dsync: false })
        const lost = report.lostRanges.reduce((sum, { count }) => sum + count, 0)
        const wanted = new Map(image.entries.map(entry => [entry.index, entry.data]))
        for (const { index, data } of await readAll(wal, { skipGaps: true })) expect(data).toBe(wanted.get(index))
        if (report.findings.length === 0) expect(report.keptEntries + lost).toBe(image.entries.length)
      }
    })
  })
})
