import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { directory, openBytes } from '../helpers/open-log.js'
import {
  closedImage,
  type Files,
  filesIn,
  fillThreeSegments,
  fillWithEqualCommits,
  type Image,
  killedImage,
  restore,
  withFile,
} from '../helpers/segments/image.js'
import { readAll } from '../helpers/small-log.js'
import { checkOutcome, sweep } from './outcome.js'

const HEADER_BYTES = 4096
const SECTOR_BYTES = 512
/** A commit of one entry of two bytes. */
const FIRST_COMMIT_BYTES = 48 + 32 + 8

function* truncations(image: Image, path: string, from: number) {
  const bytes = image.files.get(path)!
  for (let length = from; length < bytes.length; length++)
    yield {
      name: `${path} truncated to ${length} bytes`,
      files: withFile(image.files, path, bytes.subarray(0, length)),
    }
}

/** Swaps every pair of `size`-byte blocks, within and between segments. */
function* swaps(image: Image, starts: readonly number[], size: number) {
  const { segments, files } = image
  for (const one of segments)
    for (const other of segments)
      for (const a of starts)
        for (const b of starts)
          if (one < other || (one === other && a < b))
            yield { name: `${one} at ${a} and ${other} at ${b}`, files: swapped(files, [one, a], [other, b], size) }
}

function swapped(files: Files, [one, a]: [string, number], [other, b]: [string, number], size: number): Files {
  const first = Buffer.from(files.get(one)!)
  const second = one === other ? first : Buffer.from(files.get(other)!)
  const kept = Buffer.from(first.subarray(a, a + size))
  first.set(second.subarray(b, b + size), a)
  second.set(kept, b)
  return withFile(withFile(files, one, first), other, second)
}

const segmentPath = (id: number, firstIndex: number) =>
  `${directory}/${String(id).padStart(16, '0')}-${String(firstIndex).padStart(16, '0')}.wal`

const steps = (from: number, to: number, step: number) =>
  Array.from({ length: Math.ceil((to - from) / step) }, (_, i) => from + i * step)

async function outcomeOf(files: Files, image: Image): Promise<string> {
  const outcome = await checkOutcome(files, image)
  return outcome.kind === 'rejected' ? `${outcome.error.code} ${outcome.error.kind}` : outcome.kind
}

describe('a truncated file after a clean shutdown', () => {
  it('is rejected for every segment length', async () => {
    const image = await closedImage()
    for (const path of image.segments) {
      const counts = await sweep(truncations(image, path, HEADER_BYTES - 3), image)
      expect(counts).toMatchObject({ intact: 0, torn: 0 })
    }
  })

  it('is tolerated for the watermark, and for a manifest with one intact slot', async () => {
    const image = await closedImage()
    for (const name of ['manifest', 'watermark']) {
      const path = `${directory}/${name}`
      const bytes = image.files.get(path)!
      for (const length of [0, 1, 31, 200, 4096, 8191]) {
        const outcome = await outcomeOf(withFile(image.files, path, bytes.subarray(0, length)), image)
        expect(outcome).toBe(name === 'manifest' && length < 4096 ? 'WAL_CORRUPT manifest' : 'intact')
      }
    }
  })
})

describe('a truncated active segment after a crash', () => {
  it('is recovered as a torn write unless the header is incomplete', async () => {
    const image = await killedImage()
    const path = image.segments.at(-1)!
    const secondCommit = HEADER_BYTES + FIRST_COMMIT_BYTES
    const counts = await sweep(truncations(image, path, HEADER_BYTES - 2), image, (outcome, name) => {
      if (outcome.kind === 'intact') throw new Error(name)
      // Only the second commit's header proves that the first was durable.
      if (outcome.kind === 'torn') expect([5, 6]).toContain(outcome.read)
    })
    expect(counts.rejected).toBe(2)
    expect(counts.torn).toBe(image.files.get(path)!.length - secondCommit + FIRST_COMMIT_BYTES)
  })

  it('is rejected if the watermark proves the data was durable', async () => {
    const image = await killedImage(fillThreeSegments, { withWatermark: true })
    const path = image.segments.at(-1)!
    const counts = await sweep(truncations(image, path, HEADER_BYTES - 2), image)
    expect(counts).toMatchObject({ intact: 0, torn: 0 })
  })
})

describe('misplaced blocks', () => {
  it('rejects sectors swapped within or between segments', async () => {
    const image = await closedImage(fillWithEqualCommits)
    const starts = steps(HEADER_BYTES, image.infos[0]!.bytes - SECTOR_BYTES + 1, SECTOR_BYTES)
    const counts = await sweep(swaps(image, starts, SECTOR_BYTES), image)
    expect(counts).toMatchObject({ intact: 0, torn: 0 })
    expect(counts.rejected).toBeGreaterThan(100)
  })

  it('rejects swapped commits of equal length', async () => {
    const image = await closedImage(fillWithEqualCommits)
    const length = (image.infos[0]!.bytes - HEADER_BYTES) / 8
    const starts = steps(HEADER_BYTES, image.infos[0]!.bytes, length)
    expect(starts).toHaveLength(8)
    expect(await sweep(swaps(image, starts, length), image)).toMatchObject({ intact: 0, torn: 0 })
  })

  it('ignores commits of an older segment after the end of the log', async () => {
    const image = await killedImage(fillWithEqualCommits)
    const [first, , last] = image.segments
    const stale = image.files.get(first!)!.subarray(HEADER_BYTES)
    const files = withFile(image.files, last!, Buffer.concat([image.files.get(last!)!, stale]))
    const outcome = await checkOutcome(files, image)
    expect(outcome.kind).toBe('intact')
  })
})

describe('segment files', () => {
  it('rejects a log with a deleted segment', async () => {
    const image = await closedImage()
    for (const path of image.segments)
      expect(await outcomeOf(withFile(image.files, path, undefined), image)).toBe('WAL_CORRUPT missing')
  })

  it('rejects duplicated, renamed and swapped segments', async () => {
    const image = await closedImage()
    const { files, segments } = image
    const [first, second, last] = segments.map(path => [path, files.get(path)!] as const)
    for (const [path, bytes] of [first!, second!, last!]) {
      const next = segmentPath(4, image.entries.length + 1)
      expect(await outcomeOf(withFile(files, next, bytes), image)).toBe('WAL_CORRUPT duplicate')
      const renamed = withFile(withFile(files, next, bytes), path, undefined)
      expect(await outcomeOf(renamed, image)).toBe('WAL_CORRUPT duplicate')
    }
    const twice = withFile(files, segmentPath(2, 5), second![1])
    expect(await outcomeOf(twice, image)).toBe('WAL_CORRUPT duplicate')
    const exchanged = withFile(withFile(files, first![0], second![1]), second![0], first![1])
    expect(await outcomeOf(exchanged, image)).toBe('WAL_CORRUPT duplicate')
  })

  it('rejects a segment from another log', async () => {
    const [image, other] = [await closedImage(), await closedImage()]
    for (const [i, path] of image.segments.entries()) {
      const foreign = other.files.get(other.segments[i]!)!
      expect(await outcomeOf(withFile(image.files, path, foreign), image)).toBe('WAL_CORRUPT foreign')
    }
    const beside = withFile(image.files, segmentPath(4, 9), other.files.get(other.segments[0]!)!)
    expect(await outcomeOf(beside, image)).toBe('WAL_CORRUPT foreign')
  })
})

/** Captures the log's files after each of `stages` clean shutdowns. */
async function history(stages: number): Promise<{ older: Files[]; image: Image }> {
  const fs = new SimulatedFileSystem()
  const older: Files[] = []
  let image: Image | undefined
  for (let stage = 0; stage < stages; stage++) {
    const wal = await openBytes(fs, { dsync: false })
    await wal.appendBatch([`a${stage}`, `b${stage}`])
    if (stage % 2 === 1) await wal.rotate()
    await wal.append(`c${stage}`)
    const entries = await readAll(wal)
    const infos = wal.segments()
    await wal.close()
    const files = await filesIn(fs)
    older.push(files)
    image = { files, entries, infos, segments: infos.map(({ path }) => path) }
  }
  return { older: older.slice(0, -1), image: image! }
}

describe('stale files', () => {
  it('rejects an outdated copy of a segment', async () => {
    const { older, image } = await history(5)
    let rejected = 0
    for (const files of older)
      for (const path of image.segments) {
        const copy = files.get(path)
        if (copy === undefined) continue
        const outcome = await checkOutcome(withFile(image.files, path, copy), image)
        if (copy.equals(image.files.get(path)!)) expect(outcome.kind).toBe('intact')
        else {
          expect(outcome).toMatchObject({ kind: 'rejected', error: { code: 'WAL_CORRUPT' } })
          rejected++
        }
      }
    expect(rejected).toBeGreaterThan(2)
  })

  it('recovers every entry with an outdated manifest or watermark', async () => {
    const { older, image } = await history(5)
    for (const files of older)
      for (const name of ['manifest', 'watermark']) {
        const path = `${directory}/${name}`
        expect(await outcomeOf(withFile(image.files, path, files.get(path)), image)).toBe('intact')
      }
  })

  it('rejects outdated segments with a newer manifest or watermark', async () => {
    const { older, image } = await history(5)
    for (const files of older)
      for (const name of ['manifest', 'watermark']) {
        const path = `${directory}/${name}`
        const mixed = withFile(files, path, image.files.get(path))
        expect(await outcomeOf(mixed, image)).toMatch(/^WAL_CORRUPT/)
      }
  })

  it('ignores a truncated segment that reappears', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs, { dsync: false })
    for (let i = 0; i < 3; i++) {
      if (i > 0) await wal.rotate()
      await wal.append(`old ${i}`)
    }
    const before = await filesIn(fs)
    await wal.truncateAfter(1)
    await wal.append('new')
    await wal.truncateBefore(2)
    const entries = await readAll(wal)
    await wal.close()
    const after = await filesIn(fs)
    for (const [path, bytes] of before) {
      if (after.has(path)) continue
      expect(path).toMatch(/\.(wal|idx)$/)
      expect(await checkOutcome(withFile(after, path, bytes), { entries })).toMatchObject({ kind: 'intact' })
    }
  })

  it('rejects a segment from a diverged copy with the same IDs', async () => {
    const { older, image } = await history(3)
    const fork = await restore(older.at(-1)!)
    const wal = await openBytes(fork, { dsync: false })
    await wal.append('of the fork')
    await wal.rotate()
    await wal.append('of the fork too')
    await wal.close()
    const forked = await filesIn(fork)
    for (const path of image.segments) {
      const copy = forked.get(path)
      if (copy === undefined || copy.equals(image.files.get(path)!)) continue
      expect(await outcomeOf(withFile(image.files, path, copy), image)).toMatch(/^WAL_CORRUPT/)
    }
  })
})

describe('extra data', () => {
  it('ignores zeros after the end of a segment', async () => {
    for (const image of [await closedImage(), await killedImage()])
      for (const path of image.segments)
        for (const count of [1, 8, 4096, 100_000]) {
          const bytes = Buffer.concat([image.files.get(path)!, Buffer.alloc(count)])
          expect(await outcomeOf(withFile(image.files, path, bytes), image)).toBe('intact')
        }
  })

  it('ignores random bytes after the end of a segment', async () => {
    for (const image of [await closedImage(), await killedImage()])
      for (const path of image.segments)
        for (const count of [1, 7, 48, 512, 10_000]) {
          const bytes = Buffer.concat([image.files.get(path)!, noise(count)])
          expect(await outcomeOf(withFile(image.files, path, bytes), image)).toBe('intact')
        }
  })

  it('leaves unrelated files unchanged', async () => {
    const image = await closedImage()
    const names = ['data[1]', 'a\nb', '0000000000000001-0000000000000001.wal.bak', '1-1.wal', '*.wal', 'manifest2', '…']
    const files = new Map(image.files)
    for (const name of names) files.set(`${directory}/${name}`, Buffer.from('mine'))
    const fs = await restore(files)
    const wal = await openBytes(fs)
    expect(await readAll(wal)).toEqual(image.entries)
    await wal.close()
    for (const name of names) expect(String(fs.contents(`${directory}/${name}`))).toBe('mine')
    expect((await verifyWal(directory, { fileSystem: fs })).ok).toBe(true)
  })

  it('rejects a segment or manifest that is not a regular file', async () => {
    const image = await closedImage()
    for (const path of [image.segments[0]!, `${directory}/manifest`]) {
      const fs = await restore(withFile(image.files, path, undefined))
      fs.placeOther(path)
      await expect(openBytes(fs)).rejects.toMatchObject({ code: 'WAL_IO' })
    }
  })
})

describe('manifest slots', () => {
  it('tolerates one corrupt slot and rejects two without modifying files', async () => {
    const image = await closedImage()
    const path = `${directory}/manifest`
    for (const slots of [[0], [1], [0, 1]]) {
      const bytes = Buffer.from(image.files.get(path)!)
      for (const slot of slots) bytes.fill(0xff, slot * 4096 + 100, slot * 4096 + 200)
      const files = withFile(image.files, path, bytes)
      expect(await outcomeOf(files, image)).toBe(slots.length === 1 ? 'intact' : 'WAL_CORRUPT manifest')
      if (slots.length === 1) continue
      const fs = await restore(files)
      await openBytes(fs).catch(() => undefined)
      expect(withFile(await filesIn(fs), `${directory}/lock`, undefined)).toEqual(
        withFile(files, `${directory}/lock`, undefined),
      )
    }
  })

  it('uses the older slot if the newer one is torn', async () => {
    const image = await killedImage()
    const path = `${directory}/manifest`
    for (const slot of [0, 1]) {
      const bytes = Buffer.from(image.files.get(path)!)
      bytes.fill(0, slot * 4096 + 512, slot * 4096 + 4096)
      bytes[slot * 4096 + 60]! ^= 0xff
      expect(await outcomeOf(withFile(image.files, path, bytes), image)).toBe('intact')
    }
  })
})

function noise(count: number): Buffer {
  const bytes = Buffer.alloc(count)
  let state = 12345
  for (let i = 0; i < count; i++) {
    state = (Math.imul(state, 1103515245) + 12345) >>> 0
    bytes[i] = (state >>> 16) | 1
  }
  return bytes
}
