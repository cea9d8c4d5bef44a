import zlib, { crc32 as reference } from 'node:zlib'
import { expect, onTestFinished, test, vi } from 'vitest'
import { crc32, crc32Before, crc32OfAll } from '../../src/codec/bytes/crc32.js'
import { indexSeed, invertIndexSeed } from '../../src/codec/bytes/u64.js'
import fc from '../helpers/fast-check.js'

test('computes the CRC-32 (IEEE) check value', () => {
  expect(crc32(Buffer.from('123456789'), 0, 9)).toBe(0xcbf43926)
})

test('agrees with zlib for any range, length and seed, on both sides of the native threshold', () => {
  fc.assert(
    fc.property(
      fc.uint8Array({ maxLength: 2000, size: 'max' }),
      fc.nat(40),
      fc.nat(40),
      fc.integer(),
      (bytes, skip, splitAt, n) => {
        const start = Math.min(skip, bytes.length)
        const end = Math.max(start, bytes.length - splitAt)
        const seed = n >>> 0
        // zlib.crc32() ignores its seed for empty input.
        const expected = start === end ? seed : reference(bytes.subarray(start, end), seed)
        expect(crc32(bytes, start, end, seed)).toBe(expected)
      },
    ),
    { numRuns: 500 },
  )
})

test.each([32_767, 32_768, 32_769, 65_535, 65_536, 200_001])('agrees with zlib for %i bytes', length => {
  const bytes = Uint8Array.from({ length }, (_, i) => i % 251)
  const expected = reference(bytes, 0xfedcba98)
  expect(crc32(bytes, 0, length, 0xfedcba98)).toBe(expected)
  expect(crc32OfAll(bytes, 0xfedcba98)).toBe(expected)
})

test('does not use node:zlib for a buffer as large as the directory of a key table', () => {
  const spy = vi.spyOn(zlib, 'crc32')
  onTestFinished(() => spy.mockRestore())
  crc32OfAll(Buffer.alloc(200_000))
  expect(spy).not.toHaveBeenCalled()
})

test('recovers the seed from the bytes and their CRC', () => {
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 2000, size: 'max' }), fc.integer(), (bytes, n) => {
      const crc = crc32(bytes, 0, bytes.length, n >>> 0)
      expect(crc32Before(bytes, 0, bytes.length, crc)).toBe(n >>> 0)
    }),
  )
})

test('recovers an index from its seed, also across a multiple of 2^32', () => {
  const index = fc.oneof(fc.maxSafeNat(), fc.integer({ min: 2 ** 32 - 9, max: 2 ** 32 + 9 }))
  fc.assert(
    fc.property(index, fc.integer(), fc.nat(5000), (value, n, before) => {
      const least = Math.max(0, value - before)
      expect(invertIndexSeed(indexSeed(value, n >>> 0), n >>> 0, least)).toBe(value)
    }),
  )
})

test('can be computed incrementally', () => {
  const bytes = Uint8Array.from({ length: 1600 }, (_, i) => (i * 31) & 255)
  const expectedCrc = crc32(bytes, 0, bytes.length)
  for (const splitAt of [0, 1, 7, 8, 767, 768, 769, 1599, 1600]) {
    expect(crc32(bytes, splitAt, bytes.length, crc32(bytes, 0, splitAt))).toBe(expectedCrc)
  }
})
