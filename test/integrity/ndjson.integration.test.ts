import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { type BytesWal, directory } from '../helpers/open-log.js'
import {
  closedImage,
  type Files,
  fillThreeSegments,
  killedImage,
  restore,
  withBitFlipped,
  withFile,
} from '../helpers/segments/image.js'
import { IS_SOAK } from '../helpers/tier.js'
import { checkOutcome, type Outcome, sweep } from './outcome.js'

/** Odd, so that every bit position is covered. */
const STRIDE = IS_SOAK ? 1 : 17

const NEWLINE = 10

/** Two segments with both inline JSON and base64 payloads. */
async function fill(wal: BytesWal): Promise<void> {
  await wal.append('{"a":1,"b":"x y"}', { term: 1, timestamp: 5.5 })
  await wal.appendBatch(['"text"', 'no json'])
  await wal.rotate()
  await wal.append('[1,2]')
  await wal.append('last')
}

function* flips(files: Files, path: string) {
  for (let bit = 0; bit < files.get(path)!.length * 8; bit += STRIDE)
    yield { name: `bit ${bit & 7} of byte ${bit >> 3} of ${path}`, files: withBitFlipped(files, path, bit) }
}

function* truncations(files: Files, path: string, from: number) {
  const bytes = files.get(path)!
  for (let length = from; length < bytes.length; length++)
    yield { name: `${path} truncated to ${length} bytes`, files: withFile(files, path, bytes.subarray(0, length)) }
}

function assertRejected(outcome: Outcome, name: string): void {
  if (outcome.kind !== 'rejected') throw new Error(`${name}: ${outcome.kind}`)
  if (outcome.error.code !== 'WAL_CORRUPT') throw new Error(`${name}: ${outcome.error.code}`, { cause: outcome.error })
}

const headerEnd = (files: Files, path: string) => files.get(path)!.indexOf(NEWLINE) + 1

describe('an NDJSON log', () => {
  it('is rejected after a bit flip in any segment', async () => {
    const image = await closedImage(fill, 'ndjson')
    let bits = 0
    for (const path of image.segments) bits += (await sweep(flips(image.files, path), image, assertRejected)).rejected
    expect(bits * STRIDE).toBeGreaterThan(10_000)
    console.log(`bit flips detected in NDJSON segments: ${bits}`)
  })

  it('is rejected if a segment is truncated at any length', async () => {
    const image = await closedImage(fill, 'ndjson')
    for (const path of image.segments) await sweep(truncations(image.files, path, 0), image, assertRejected)
  })

  it('discards and reports at most the last commit after a crash', async () => {
    const image = await killedImage(fill, { format: 'ndjson' })
    const last = image.segments.at(-1)!
    const start = headerEnd(image.files, last)
    const secondCommit = image.files.get(last)!.indexOf(NEWLINE, start) + 1
    const counts = await sweep(truncations(image.files, last, secondCommit), image, (outcome, name) => {
      if (outcome.kind !== 'torn' || outcome.read !== 4) throw new Error(`${name}: ${outcome.kind}`)
    })
    expect(counts.torn).toBeGreaterThan(50)
    await sweep(flips(image.files, last), image, (outcome, name) => {
      if (outcome.kind === 'intact' || (outcome.kind === 'torn' && outcome.read !== 4)) throw new Error(name)
    })
  })

  it('is rejected if two lines are swapped', async () => {
    const image = await closedImage(fillThreeSegments, 'ndjson')
    for (const path of image.segments) {
      const lines = image.files.get(path)!.toString('latin1').split('\n').slice(0, -1)
      for (let a = 0; a < lines.length; a++)
        for (let b = a + 1; b < lines.length; b++) {
          const changed = [...lines]
          changed[a] = lines[b]!
          changed[b] = lines[a]!
          const bytes = Buffer.from(`${changed.join('\n')}\n`, 'latin1')
          assertRejected(await checkOutcome(withFile(image.files, path, bytes), image), `${path}: lines ${a} and ${b}`)
        }
    }
  })

  it('is rejected after manual edits', async () => {
    const image = await closedImage(fill, 'ndjson')
    const [first] = image.segments
    const original = image.files.get(first!)!.toString('latin1')
    for (const [from, to] of [
      ['"a":1', '"a":2'],
      ['"a":1', '"a": 1'],
      ['"term":1', '"term":2'],
      ['"timestamp":5.5', '"timestamp":5.50'],
      ['\n', '\r\n'],
      ['\n', '\n\n'],
      ['"index":2', '"index":02'],
    ] as const) {
      const edited = original.slice(0, -1).replaceAll(from, to)
      expect(edited).not.toBe(original.slice(0, -1))
      assertRejected(
        await checkOutcome(withFile(image.files, first!, Buffer.from(`${edited}\n`, 'latin1')), image),
        `${from} -> ${to}`,
      )
    }
  })

  it('reports the location of corruption in verifyWal', async () => {
    const image = await closedImage(fill, 'ndjson')
    const fs = await restore(image.files)
    expect(await verifyWal(directory, { fileSystem: fs })).toMatchObject({ ok: true, entries: 5 })
    const [first] = image.segments
    const offset = headerEnd(image.files, first!)
    const corrupted = await restore(withBitFlipped(image.files, first!, (offset + 12) * 8))
    const { findings, entries } = await verifyWal(directory, { fileSystem: corrupted })
    expect(findings).toMatchObject([{ kind: 'corrupt', segment: first, offset, firstIndex: 1, lastIndex: 1 }])
    expect(entries).toBe(4)
  })
})
