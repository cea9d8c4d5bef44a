import { randomBytes } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import { resize } from '../../src/common/tuning.js'
import { backupWal, inspectWal, repairWal, trimWal, verifyWal } from '../../src/extensions/admin/index.js'
import { bytes, followWal } from '../../src/index.js'
import { compressed, isGzip } from '../helpers/compressed.js'
import { type BytesWal, directory, openBytes } from '../helpers/open-log.js'
import {
  closedImage,
  type Files,
  type Image,
  killedImage,
  restore,
  withBitFlipped,
  withFile,
} from '../helpers/segments/image.js'
import { readAll } from '../helpers/small-log.js'
import { IS_SOAK } from '../helpers/tier.js'
import { useTuning } from '../helpers/use-tuning.js'
import { checkOutcome, sweep } from './outcome.js'

useTuning({ compressedBlockBytes: 2048 })

/** Two sealed segments of 40 entries in several blocks, and an active one. */
async function fill(wal: BytesWal): Promise<void> {
  for (let i = 1; i <= 82; i++) {
    await wal.append(randomBytes(20).toString('hex').repeat(3))
    if (i % 40 === 0) await wal.rotate()
  }
}

async function withSealedCompressed(image: Image): Promise<Image> {
  let { files } = image
  for (const path of image.segments.slice(0, -1)) files = withFile(files, path, await compressed(files.get(path)!))
  return { ...image, files }
}

function memberOffsets(stored: Buffer): number[] {
  const offsets: number[] = []
  for (let at = 0; stored[at + 10] === 6; at += stored.readUInt16LE(at + 16) + 1) offsets.push(at)
  return offsets
}

/** Zeroes the start of a block's member. A negative `block` counts from the end. */
function withCorruptBlock(files: Files, path: string, block: number): Files {
  const stored = Buffer.from(files.get(path)!)
  const at = memberOffsets(stored).at(block)!
  return withFile(files, path, stored.fill(0, at, at + 24))
}

describe.each(['binary', 'ndjson'] as const)('compressed segments (%s)', format => {
  const closed = async () => withSealedCompressed(await closedImage(fill, format))

  it('pass verification and are described with both sizes', async () => {
    const image = await closed()
    const fileSystem = await restore(image.files)
    expect(await verifyWal(directory, { fileSystem })).toMatchObject({ ok: true, findings: [], entries: 82 })
    const { segments } = await inspectWal(directory, { fileSystem })
    expect(segments.map(({ bytes }) => bytes)).toEqual(image.infos.map(({ bytes }) => bytes))
    const sizes = image.segments.map(path => image.files.get(path)!.length)
    expect(segments.map(({ compressedBytes }) => compressedBytes)).toEqual([sizes[0], sizes[1], undefined])
    const trimmed = await trimWal(directory, { fileSystem, keepBytes: sizes[1]! + sizes[2]! })
    expect(trimmed).toMatchObject({ firstIndex: 41, freedBytes: sizes[0] })
  })

  it('are backed up as they are stored', async () => {
    const image = await closed()
    const fileSystem = await restore(image.files)
    await backupWal(directory, '/offline', { fileSystem })
    await using wal = await openBytes(fileSystem)
    await wal.backup('/online')
    for (const copy of ['/offline', '/online']) {
      const first = image.segments[0]!
      expect(fileSystem.contents(first.replace(directory, copy))).toEqual(image.files.get(first))
      await using restored = await openBytes(fileSystem, { directory: copy })
      expect(await readAll(restored)).toEqual(image.entries)
    }
  })

  it('can be truncated in the middle, and are not written to', async () => {
    const image = await closed()
    const fs = await restore(image.files)
    const wal = await openBytes(fs)
    await wal.truncateAfter(20)
    await wal.append('new')
    await using reopened = await openBytes(fs.kill())
    expect(await readAll(reopened)).toEqual([...image.entries.slice(0, 20), expect.objectContaining({ data: 'new' })])
    expect(fs.contents(image.segments[0]!)).toEqual(image.files.get(image.segments[0]!))
  })

  it('with a flipped bit or a cut give WAL_CORRUPT or all entries, also after a crash', async () => {
    const image = await withSealedCompressed(await killedImage(fill, { format }))
    const path = image.segments[1]!
    const stored = image.files.get(path)!
    function* corruptions() {
      for (let bit = 0; bit < 8 * stored.length; bit += IS_SOAK ? 1 : 331) {
        yield { name: `bit ${bit}`, files: withBitFlipped(image.files, path, bit) }
        if (bit % 4 === 0)
          yield { name: `cut ${bit >> 3}`, files: withFile(image.files, path, stored.subarray(0, bit >> 3)) }
      }
    }
    const counts = await sweep(corruptions(), image, outcome => {
      if (outcome.kind === 'rejected') expect(outcome.error.code).toBe('WAL_CORRUPT')
    })
    expect(counts.torn).toBe(0)
    expect(counts.rejected).toBeGreaterThan(counts.intact)
  })

  it.each([0, 3, -1])('with corrupt block %i lose only its entries in a repair', async block => {
    const image = await closed()
    const fileSystem = await restore(withCorruptBlock(image.files, image.segments[1]!, block))
    const { ok, findings } = await verifyWal(directory, { fileSystem })
    expect([ok, findings[0]]).toEqual([false, expect.objectContaining({ kind: 'corrupt', segment: image.segments[1] })])
    await repairWal(directory, { fileSystem, strategy: 'salvage', dryRun: false, output: '/repaired' })
    await using wal = await openBytes(fileSystem, { directory: '/repaired' })
    const kept = await readAll(wal, { skipGaps: true })
    expect(kept.filter(({ index, data }) => image.entries[index - 1]!.data !== data)).toEqual([])
    expect(kept.length).toBeGreaterThanOrEqual(82 - 12)
    expect(wal.lastIndex).toBe(82)
  })

  it.each([
    ['first block', 'corrupt'],
    ['first block', 'unreadable'],
    ['end', 'corrupt'],
    ['end', 'unreadable'],
    ['end', 'missing'],
  ] as const)('do not keep the log from opening if their %s is %s after the first 4 KiB', async (where, how) => {
    const fillWithNoise = async (wal: BytesWal) => {
      for (let i = 0; i < 40; i++) await wal.append(randomBytes(750).toString('base64'))
      await wal.rotate()
      await wal.append('intact')
    }
    const restoreTuning = resize({ compressedBlockBytes: 16 << 10 })
    const image = await withSealedCompressed(await closedImage(fillWithNoise, format)).finally(restoreTuning)
    const path = image.segments[0]!
    const stored = Buffer.from(image.files.get(path)!)
    const start = where === 'end' ? stored.length - 4096 : 4096
    if (how === 'corrupt') stored.fill(0, start, start + 4096)

    const fileSystem = await restore(
      withFile(image.files, path, how === 'missing' ? stored.subarray(0, start) : stored),
    )
    fileSystem.failNth(1, {
      sticky: true,
      filter: ({ kind, path: read, position = 0, length = 0 }) =>
        how === 'unreadable' &&
        kind === 'read' &&
        read === path &&
        position < start + 4096 &&
        position + length > start,
    })
    await using wal = await openBytes(fileSystem)
    await using follower = await followWal(directory, { fileSystem, encoding: bytes() })
    expect(String((await follower.get(41))!.data)).toBe('intact')
    expect(await wal.append('next')).toBe(42)

    const error = { code: how === 'unreadable' ? 'WAL_IO' : 'WAL_CORRUPT' }
    await expect(readAll(wal)).rejects.toMatchObject(error)
    await expect(wal.backup('/backup')).rejects.toMatchObject(error)
    await expect(backupWal(directory, '/other', { fileSystem })).rejects.toMatchObject(error)
    expect((await verifyWal(directory, { fileSystem })).ok).toBe(false)
  })

  it('are never taken for the active segment if all later files are lost', async () => {
    const fs = await restore(new Map())
    const wal = await openBytes(fs, { format })
    await wal.append('first')
    const manifest = fs.contents(`${directory}/manifest`)
    for (let i = 0; i < 40; i++) await wal.append(randomBytes(100).toString('hex'))
    await wal.rotate()
    const { path } = wal.segments()[0]!
    await wal.close()
    const intact: Files = new Map([
      [`${directory}/manifest`, manifest],
      [path, await compressed(fs.contents(path))],
    ])
    for (const files of [intact, withCorruptBlock(intact, path, -1)]) {
      expect(await checkOutcome(files, { entries: [] })).toMatchObject({
        error: { code: 'WAL_CORRUPT', kind: 'missing' },
      })
      const fileSystem = await restore(files)
      const { findings } = await verifyWal(directory, { fileSystem })
      expect(findings.map(({ kind }) => kind)).toEqual(files === intact ? ['missing'] : ['missing', 'corrupt'])
      await repairWal(directory, { fileSystem, strategy: 'salvage', dryRun: false, output: '/repaired' })
      await using repaired = await openBytes(fileSystem, { directory: '/repaired' })
      expect(repaired.lastIndex).toBeGreaterThan(30)
      expect(isGzip(fileSystem.contents(repaired.segments().at(-1)!.path))).toBe(false)
    }
  })
})
