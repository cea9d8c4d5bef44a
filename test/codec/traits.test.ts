import { expect, test, vi } from 'vitest'
import { decodeAsStored, decodeData, encodeData } from '../../src/codec/encodings/encoding.js'
import { decoderTraits, encoderTraits } from '../../src/codec/encodings/traits.js'
import { bytes, json, structured, text } from '../../src/index.js'

const ENTRY = { index: 1, term: 0, timestamp: 0, checksum: 0 }

test.each([
  ['bytes', bytes()],
  ['text', text()],
  ['json', json()],
  ['clone', structured()],
])('an encoding of %s loses only the traits of the function that is replaced', (form, encoding) => {
  const [encoder, decoder] = [
    { ...encoding, encode: () => Buffer.alloc(1) },
    { ...encoding, decode: () => 1 },
  ]
  expect([encoderTraits(encoder).input, decoderTraits(encoder).output]).toEqual([undefined, form])
  expect([encoderTraits(decoder).input, decoderTraits(decoder).output]).toEqual([form, undefined])
})

test('calls a wrapper that has copied the properties of a built-in function', () => {
  const inner = json()
  const encode = Object.assign(vi.fn(inner.encode), inner.encode)
  encodeData({ ...inner, encode }, {})
  expect(encode).toHaveBeenCalledOnce()
})

test('applies the upcast of another log that a decoder reads during a comparison', () => {
  const upcasting = json({ upcast: stored => Number(stored) + 1 })
  const decode = (stored: Buffer) => [decodeData(upcasting, stored, 1, ENTRY), upcasting.decode(stored)]
  expect(decodeAsStored({ ...json(), decode }, Buffer.from('1'), ENTRY)).toEqual([2, 1])
})
