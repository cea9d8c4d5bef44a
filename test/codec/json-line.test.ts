import fc from 'fast-check'
import { expect, it } from 'vitest'
import { isJsonLine } from '../../src/codec/ndjson/json-line.js'

/** Reference implementation based on JSON.parse. */
function isParsed(bytes: Buffer): boolean {
  try {
    const text = new TextDecoder('utf8', { fatal: true, ignoreBOM: true }).decode(bytes)
    JSON.parse(text)
    return !/[\n\r]/.test(text)
  } catch {
    return false
  }
}

const agrees = (bytes: Buffer) => expect(isJsonLine(bytes), JSON.stringify(bytes.toString())).toBe(isParsed(bytes))

it('agrees with JSON.parse on all short strings of JSON syntax characters', () => {
  const letters = [...'{}[]",:0-1.e \\u']
  let texts = ['']
  for (let length = 0; length <= 4; length++) {
    for (const text of texts) assertAgrees(Buffer.from(text))
    texts = texts.flatMap(text => letters.map(letter => text + letter))
  }
})

/** Avoids formatting an assertion message for each of many inputs. */
function assertAgrees(bytes: Buffer): void {
  if (isJsonLine(bytes) !== isParsed(bytes)) agrees(bytes)
}

it('agrees with JSON.parse on JSON with a changed, missing or repeated byte', () => {
  const byte = fc.oneof(
    fc.constantFrom(...Buffer.from('{}[]",:0-1.eE+ \t\n\r\\u\'truefalsn')),
    fc.integer({ min: 0, max: 255 }),
  )
  const space = fc.constantFrom(0, 1, '\t')
  fc.assert(
    fc.property(fc.json({ maxDepth: 4 }), space, byte, fc.nat(), (json, indent, other, location) => {
      const bytes = Buffer.from(
        indent === 0 ? json : JSON.stringify(JSON.parse(json), null, indent).replaceAll('\n', ' '),
      )
      agrees(bytes)
      const at = location % (bytes.length + 1)
      const [before, after] = [bytes.subarray(0, at), bytes.subarray(at)]
      agrees(Buffer.concat([before, Buffer.from([other]), after]))
      agrees(Buffer.concat([before, Buffer.from([other]), after.subarray(1)]))
      agrees(Buffer.concat([before, after.subarray(1)]))
      agrees(before)
    }),
    { numRuns: 2000 },
  )
})

it.each([
  ['true', 'truE', 'nul', 'falsefalse', ' null\t', '"\\ud800"', '"\\u12g4"', '"\\u123"', '"\\x"', '"\\', '"\\"'],
  ['-', '-0', '01', '1.', '.1', '1e', '1e+', '1E-7', '-0.0e0', '1 2', '[1,]', '[,1]', '{"a":1,}', '{"a"}', '{a:1}'],
  ['[[]]', '[{}]', '{"a":{}}', '[}', '{]', '[]]', '{}}', '"\u2028é"', '\ufeff1', '"\u007f"', '"\t"', '{"a":1,"a":2}'],
])('agrees with JSON.parse on %s and its variants', (...texts) => {
  for (const text of texts) agrees(Buffer.from(text))
})

it('requires valid UTF-8 and accepts any nesting depth', () => {
  for (const bytes of [[0x22, 0xff, 0x22], [0x22, 0xed, 0xa0, 0x80, 0x22], [0x22, 0xc3, 0xa9, 0x22], [0xff]])
    agrees(Buffer.from(bytes))
  const deep = 100_000
  expect(isJsonLine(Buffer.from('['.repeat(deep) + ']'.repeat(deep)))).toBe(true)
  expect(isJsonLine(Buffer.from('['.repeat(deep) + ']'.repeat(deep - 1)))).toBe(false)
})
