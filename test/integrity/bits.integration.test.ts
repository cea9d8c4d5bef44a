import { describe, expect, it } from 'vitest'
import { openBlock } from '../../src/codec/metadata/block.js'
import { MANIFEST_MAGIC, WATERMARK_MAGIC } from '../../src/codec/metadata/manifest.js'
import { decodeSegmentHeader } from '../../src/codec/metadata/segment-header.js'
import { directory } from '../helpers/open-log.js'
import { closedImage, type Files, type Image, killedImage, withBitFlipped } from '../helpers/segments/image.js'
import { IS_SOAK } from '../helpers/tier.js'
import { type Outcome, sweep } from './outcome.js'

const HEADER_BYTES = 4096
/** Samples the bits that the codec tests also cover. Odd, so that every bit position occurs. */
const STRIDE = IS_SOAK ? 1 : 131

function* flips(files: Files, path: string, from: number, to: number, step = 1) {
  for (let bit = from * 8; bit < to * 8; bit += step)
    yield { name: `bit ${bit & 7} of byte ${bit >> 3} of ${path}`, files: withBitFlipped(files, path, bit) }
}

function assertIntact(outcome: Outcome, name: string): void {
  if (outcome.kind !== 'intact') throw new Error(`${name}: ${outcome.kind}`, { cause: outcome })
}

function assertRejected(outcome: Outcome, name: string): void {
  if (outcome.kind !== 'rejected') throw new Error(`${name}: ${outcome.kind}`)
  if (outcome.error.code !== 'WAL_CORRUPT') throw new Error(`${name}: ${outcome.error.code}`, { cause: outcome.error })
}

const bitsOf = (image: Image, path: string) => (image.files.get(path)!.length - HEADER_BYTES) * 8

describe('a bit flip after a clean shutdown', () => {
  it('in any commit gives WAL_CORRUPT and never a wrong entry', async () => {
    const image = await closedImage()
    const step = IS_SOAK ? 1 : 5
    let bits = 0
    for (const path of image.segments) {
      const { rejected } = await sweep(
        flips(image.files, path, HEADER_BYTES, image.files.get(path)!.length, step),
        image,
        assertRejected,
      )
      bits += rejected
    }
    expect(bits).toBe(image.segments.reduce((sum, path) => sum + Math.ceil(bitsOf(image, path) / step), 0))
    console.log(`bit flips detected in commits: ${bits}`)
  })

  it('in a segment header is always detected', async () => {
    const image = await closedImage()
    for (const path of image.segments) {
      const page = Buffer.from(image.files.get(path)!.subarray(0, HEADER_BYTES))
      for (let bit = 0; bit < HEADER_BYTES * 8; bit++) {
        page[bit >> 3]! ^= 1 << (bit & 7)
        if (decodeSegmentHeader(page).kind !== 'corrupt') throw new Error(`bit ${bit} of ${path} is not noticed`)
        page[bit >> 3]! ^= 1 << (bit & 7)
      }
      expect(decodeSegmentHeader(page).kind).toBe('ok')
      await sweep(flips(image.files, path, 0, HEADER_BYTES, STRIDE), image, assertRejected)
    }
    console.log(`bit flips detected in headers: ${image.segments.length * HEADER_BYTES * 8}`)
  })

  it('in the manifest or watermark falls back to the other slot', async () => {
    const image = await closedImage()
    for (const [name, magic] of [
      ['manifest', MANIFEST_MAGIC],
      ['watermark', WATERMARK_MAGIC],
    ] as const) {
      const path = `${directory}/${name}`
      const bytes = Buffer.from(image.files.get(path)!)
      for (let bit = 0; bit < bytes.length * 8; bit++) {
        const slot = bytes.subarray((bit >> 3) & ~4095, ((bit >> 3) & ~4095) + 4096)
        bytes[bit >> 3]! ^= 1 << (bit & 7)
        if (openBlock(slot, magic).kind !== 'corrupt') throw new Error(`bit ${bit} of ${path} is not noticed`)
        bytes[bit >> 3]! ^= 1 << (bit & 7)
      }
      await sweep(flips(image.files, path, 0, bytes.length, STRIDE), image, assertIntact)
    }
  })
})

describe('a bit flip after a crash', () => {
  it('discards at most the last commit and reports it', async () => {
    const image = await killedImage()
    const last = image.segments.at(-1)!
    const counts = await sweep(
      flips(image.files, last, HEADER_BYTES, image.files.get(last)!.length, IS_SOAK ? 1 : 3),
      image,
      outcome => {
        if (outcome.kind !== 'torn') return
        expect(outcome.read).toBe(image.entries.length - 2)
        expect(outcome.report).toMatchObject({
          clean: false,
          tornSegmentPath: last,
          discardedFromIndex: outcome.read + 1,
        })
      },
    )
    expect(counts.intact).toBe(0)
    expect(counts.torn).toBeGreaterThan(100)
    expect(counts.rejected).toBeGreaterThan(100)
  })

  it('always gives WAL_CORRUPT with strict recovery', async () => {
    const image = await killedImage()
    const last = image.segments.at(-1)!
    const corruptions = flips(image.files, last, HEADER_BYTES, image.files.get(last)!.length, IS_SOAK ? 1 : 17)
    await sweep(corruptions, image, assertRejected, { recovery: 'strict' })
  })
})
