/* Damages one place of a segment, and compares a loop over getSync() with that of a log that cannot read ahead. */
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { expect, onTestFinished, test } from 'vitest'
import { followWal, text, type WalError, type WalFollower, type WalOptions } from '../../../src/index.js'
import { failReads } from '../../helpers/bad-sector.js'
import { isGzip } from '../../helpers/compressed.js'
import fc from '../../helpers/fast-check.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'

const SECTOR = 512
const PAYLOADS = Array.from({ length: 400 }, (_, i) => `é ${i};`.padEnd((i * 7919) % 130, `${i * i}`))

/** Writes commits of several sizes, with producer records between some. Returns the segment. */
async function fill(directory: string, options: WalOptions, isSealed: boolean) {
  await using wal = await openLog(directory, { ...options, sync: 'never' })
  for (let commit = 1; wal.lastIndex < PAYLOADS.length; commit++) {
    await wal.appendBatch(PAYLOADS.slice(wal.lastIndex, wal.lastIndex + 1 + (commit % 6)))
    if (commit % 9 === 0) await wal.appendBatch([], { producer: { id: 'p', sequence: commit } })
  }
  if (isSealed) await wal.rotate()
  const segment = wal.segments()[0]!
  if (options.compression) await expect.poll(() => isGzip(readFileSync(segment.path)), { timeout: 60_000 }).toBe(true)
  return segment
}

function outcomes(log: WalFollower<string>): string[] {
  return PAYLOADS.map((payload, i) => {
    try {
      return log.getSync(i + 1).data === payload ? 'right' : 'wrong'
    } catch (error) {
      return (error as WalError).code
    }
  })
}

test.each<[WalOptions, 'sealed' | 'active']>([
  [{}, 'sealed'],
  [{}, 'active'],
  [{ format: 'ndjson' }, 'sealed'],
  [{ format: 'ndjson' }, 'active'],
  [{ compression: 'gzip' }, 'sealed'],
])('reading ahead returns no wrong entry and fails no intact one: %j, %s', async (options, state) => {
  const directory = tempDirectory('damaged-loops')
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const { path, bytes } = await fill(directory, options, state === 'sealed')
  const intact = readFileSync(path)

  let badOffset = Infinity
  onTestFinished(
    failReads(({ file, position, length }) =>
      file.path === path && position <= badOffset && badOffset < position + length ? -1 : length,
    ),
  )

  const seen = new Set<string>()
  const kinds = fc.constantFrom('bit', 'zeros', 'moved', 'EIO')
  const offsets = fc.integer({ min: 2 * SECTOR, max: Math.min(bytes, intact.length) - SECTOR })
  const property = fc.asyncProperty(kinds, offsets, fc.nat(7), async (kind, offset, bit) => {
    badOffset = Infinity
    writeFileSync(path, intact, { flag: 'r+' })
    await using cached = await followWal(directory, { encoding: text() })
    await using uncached = await followWal(directory, { encoding: text(), readCacheBytes: 0 })
    // Both load their offsets before the damage.
    for (const log of [cached, uncached]) log.getSync(1)

    const damaged = Buffer.from(intact)
    if (kind === 'bit') damaged[offset]! ^= 1 << bit
    else if (kind === 'zeros') damaged.fill(0, offset, offset + SECTOR)
    else if (kind === 'moved') damaged.copyWithin(offset, offset - SECTOR, offset)
    else badOffset = offset
    writeFileSync(path, damaged, { flag: 'r+' })

    const [actual, expected] = [outcomes(cached), outcomes(uncached)]
    const allowed = ['right', kind === 'EIO' ? 'WAL_IO' : 'WAL_CORRUPT']
    expect(actual.filter(outcome => !allowed.includes(outcome))).toEqual([])
    expect(actual.findIndex((outcome, i) => outcome !== 'right' && expected[i] === 'right')).toBe(-1)
    for (const outcome of actual) seen.add(outcome)
  })
  await fc.assert(property, { numRuns: IS_SOAK ? 500 : 6, unbiased: true })
  expect(seen).toContain('WAL_CORRUPT')
})
