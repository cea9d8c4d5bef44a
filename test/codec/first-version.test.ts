import { expect, it } from 'vitest'
import { FLAG_HAS_FIRST_VERSION } from '../../src/codec/record/format.js'
import { attributeFlags, splitPayload, storedPayload } from '../../src/codec/record/stored-payload.js'

function roundTrip(version: number, firstVersion: number, cut = 0) {
  const attributes = { key: 'a', version, firstVersion }
  const stored = storedPayload(Buffer.alloc(0), attributes)
  return splitPayload(stored.subarray(0, stored.length - cut), attributeFlags(attributes))?.firstVersion
}

it('stores a first version above 2^32', () => {
  expect(roundTrip(2 ** 40, 2 ** 40 + 1)).toBe(2 ** 40 + 1)
})

it('rejects a first version that is 0, too high, incomplete or without a key', () => {
  const withoutKey = splitPayload(Buffer.from('0100000000000000', 'hex'), FLAG_HAS_FIRST_VERSION)
  expect([roundTrip(5, 0), roundTrip(5, 7), roundTrip(5, 5, 1), withoutKey]).toEqual(Array(4).fill(undefined))
})
