import { describe, expect, test } from 'vitest'
import {
  type DurableWatermark,
  decodeManifest,
  decodeWatermark,
  encodeManifest,
  encodeWatermark,
  type Manifest,
} from '../../src/codec/metadata/manifest.js'
import { TWO_SLOT_PAYLOAD_MAX_BYTES } from '../../src/file-system/two-slot-file.js'
import fc from '../helpers/fast-check.js'

const count = fc.maxSafeNat()
const hex = (bytes: number) =>
  fc.uint8Array({ minLength: bytes, maxLength: bytes }).map(id => Buffer.from(id).toString('hex'))
const epoch = fc.record({ counter: count, id: hex(8), startIndex: count })
const time = fc.oneof(fc.double({ noNaN: true }), fc.constantFrom(Infinity, -Infinity))

const manifest: fc.Arbitrary<Manifest> = fc.record({
  logId: hex(16),
  format: fc.constantFrom('binary', 'ndjson'),
  encoding: fc
    .string({ unit: 'grapheme', minLength: 1, maxLength: 12 })
    .filter(name => Buffer.byteLength(name) <= 64 && name.isWellFormed()),
  firstIndex: fc.maxSafeNat().map(least => Math.max(least, 1)),
  newestId: count,
  epochs: fc.array(epoch, { minLength: 1, maxLength: 100 }),
  closed: fc.boolean(),
  backup: fc.boolean(),
  recoveryPoint: fc.record({
    segmentId: count,
    offset: count,
    index: count,
    commitOffset: count,
    minTimestamp: time,
    maxTimestamp: time,
    lastTerm: count,
    epochOffset: count,
  }),
})

describe('the manifest', () => {
  test('round-trips and fits in a slot', () => {
    fc.assert(
      fc.property(manifest, input => {
        const bytes = encodeManifest(input)
        expect(bytes.length).toBeLessThanOrEqual(TWO_SLOT_PAYLOAD_MAX_BYTES)
        expect(decodeManifest(bytes)).toEqual(input)
      }),
    )
  })

  test.each([{}, { copyId: 'ab'.repeat(16), erasures: 3 }])('keeps the end at a truncation beside %j', others => {
    const input = { ...fc.sample(manifest, 1)[0]!, ...others, endAtTruncation: 2 ** 40 }
    expect(decodeManifest(encodeManifest(input))).toEqual(input)
  })

  test('keeps the latest hundred epochs', () => {
    const [input] = fc.sample(manifest, 1)
    const epochs = Array.from({ length: 250 }, (_, i) => ({ counter: i + 1, id: 'ab'.repeat(8), startIndex: i }))
    const kept = decodeManifest(encodeManifest({ ...(input as Manifest), epochs }))?.epochs
    expect([kept?.length, kept?.[0]?.counter, kept?.at(-1)?.counter]).toEqual([100, 151, 250])
  })

  test('is rejected if a field is invalid', () => {
    const [input] = fc.sample(manifest, 1) as [Manifest]
    const forge = (at: number, value: number) => {
      const bytes = encodeManifest(input)
      bytes.writeUInt32LE(value, at)
      return decodeManifest(bytes)
    }
    expect(forge(16, 9)).toBe(undefined) // unknown format
    expect(forge(24, 65)).toBe(undefined) // a name that is too long
    expect(forge(168, 0)).toBe(undefined) // no epoch
    expect(forge(168, 101)).toBe(undefined) // too many epochs
    expect(forge(100, 0xffffffff)).toBe(undefined) // a first index beyond the safe integers
    expect(decodeManifest(encodeManifest({ ...(input as Manifest), firstIndex: 0 }))).toBe(undefined)
  })
})

test('the watermark round-trips', () => {
  const position = { segmentId: count, offset: count, index: count, epochOffset: count }
  const watermark: fc.Arbitrary<DurableWatermark> = fc.record({ logId: hex(16), epoch, ...position })
  fc.assert(
    fc.property(watermark, input => {
      expect(decodeWatermark(encodeWatermark(input))).toEqual(input)
    }),
  )
})
