import { runInNewContext } from 'node:vm'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { compilePlainJson, isPlainJson } from '../../src/codec/encodings/plain-json.js'
import { LineSplitter } from '../../src/streams/line-splitter.js'

/** Whether JSON.parse() accepts the text as one line, without rounding a number. */
function parses(text: string): boolean {
  const splitter = new LineSplitter({ as: 'json' })
  const { lines, error } = splitter.write([{ chunk: `${text}\n` }])
  return error === undefined && lines.length === 1 && !/[\r\n]/.test(text)
}

test.each(['{}', '[]', '{"a": [1, -2.5e10, {"b":null}], "c":"x\\n\\u00e9é"}', '[[[[[true,false]]]]]'])(
  'accepts %s',
  text => {
    expect(isPlainJson(text)).toBe(true)
    expect(isPlainJson(`x${text}\n[]`, 1, 1 + text.length)).toBe(true)
  },
)

test('accepts no sequence of up to four tokens in brackets that JSON.parse() rejects', () => {
  const tokens = ['', '{', '}', '[', ']', ',', ':', ' ', '"a"', '0', '-', '.', 'e', '\r']
  let texts = ['']
  for (let n = 0; n < 4; n++) texts = texts.flatMap(text => tokens.map(token => text + token))

  const accepted = texts.flatMap(text => [`[${text}]`, `{${text}}`, `{"a":${text}}`]).filter(text => isPlainJson(text))
  expect(accepted.length).toBeGreaterThan(100)
  expect(accepted.filter(text => !parses(text))).toEqual([])
})

test('accepts no mutation of valid JSON that JSON.parse() rejects or rounds', () => {
  const characters = [...'{}[]",:\\ \t\r\n\0\x1f\x7f0123456789.-+eEubtrnxG/é']
  const edit = fc.tuple(fc.nat(), fc.nat(1), fc.constantFrom('', '00000000', '99999999', ...characters))
  const numbers = fc.constantFrom('900719925474099', '1.2345678901234e99', '-0.1e-99', '"\\u00e9\\\\"')
  const valid = fc.oneof(fc.json({ maxDepth: 4 }), numbers)
  let accepted = 0
  fc.assert(
    fc.property(valid, fc.array(edit, { maxLength: 3 }), (json, edits) => {
      let text = `[${json}]`
      for (const [position, removed, inserted] of edits) {
        const at = position % text.length || 0
        text = text.slice(0, at) + inserted + text.slice(at + removed)
      }
      if (!isPlainJson(text)) return true
      accepted++
      return parses(text.toWellFormed())
    }),
    { numRuns: process.env['WALRUS_SOAK'] ? 1_000_000 : 5000 },
  )
  expect(accepted).toBeGreaterThan(500)
})

const pattern = compilePlainJson()
const HANG_TIMEOUT_MS = 60_000

test.each([
  ['an open string', '["', 'a'],
  ['escapes', '["', '\\\\a'],
  ['strings', '[', '"aaaa",'],
  ['numbers', '[', '12345.678e12, '],
  ['digits', '[', '1'],
  ['members', '{"a":{"a":{"a":{"a":{', '"a": "b", '],
  ['nested arrays', '[[', '[[[1,1],[1]]],'],
  ['empty containers', '[', '{},[],'],
  ['open brackets', '', '['],
])('rejects unfinished text of %s in linear time', (_what, start, unit) => {
  // Linear time is some milliseconds for each round. Quadratic time would be tens of billions of steps.
  const text = `${start}${unit.repeat(1_000_000 / unit.length)}!`
  const matchAll = () => Array.from({ length: 10 }, () => pattern.test(text))

  // The timeout of a test cannot interrupt a regular expression, but that of a script can.
  const results: boolean[] = runInNewContext('matchAll()', { matchAll }, { timeout: HANG_TIMEOUT_MS })
  expect(results).not.toContain(true)
})
