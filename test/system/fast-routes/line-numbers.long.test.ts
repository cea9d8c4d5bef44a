/* Most JSON lines skip the parser or the exact check of numbers. Each must get the verdict of the general code. */

import { expect, test } from 'vitest'
import { JSON_BYTES } from '../../../src/codec/bytes/wasm.js'
import { jsonChecker } from '../../../src/codec/encodings/plain-json.js'
import { repeatsName } from '../../../src/codec/encodings/repeated-name.js'
import { findRoundedNumber, findUnreadableNumber } from '../../../src/codec/encodings/rounded-number.js'
import type { VerbatimLine } from '../../../src/codec/encodings/verbatim.js'
import { MAX_DEPTH } from '../../../src/common/depth.js'
import type { WalError } from '../../../src/index.js'
import { VerbatimSplitter } from '../../../src/streams/input/verbatim-splitter.js'
import fc from '../../helpers/fast-check.js'
import { IS_SOAK } from '../../helpers/tier.js'

const RUNS = IS_SOAK ? 5000 : 100

const joined = (...parts: fc.Arbitrary<string>[]) => fc.tuple(...parts).map(texts => texts.join(''))

const number = fc.oneof(
  joined(
    fc.constantFrom('', '-'),
    fc.constantFrom('0', '7', '999999999999999', '9007199254740992', '9007199254740993', '9223372036854775808'),
    fc.constantFrom('', '', '.5', '.30000000000000004', '.12345678901234567890'),
    fc.constantFrom('', '', '', 'e5', 'E-99', 'e+100', 'e999', 'E-999', 'e1000', 'e0001'),
  ),
  fc.double({ noNaN: true, noDefaultInfinity: true }).map(String),
)

/** Like ids, hashes and quoted JSON, these strings hold what looks like a number. */
const neighbor = fc.constantFrom('', '', 'a', 'e', '-', '_', '.', ' ', ',', ']', 'é', '\\"', '\\\\')
const string = joined(neighbor, number, neighbor).map(text => `"${text}"`)

const space = fc.constantFrom('', '', '', '', '', ' ', '\t')
const scalar = joined(fc.oneof(number, string), space)
const member = fc.oneof(
  scalar,
  fc.tuple(string, scalar).map(([name, value]) => `{${name}:${value}}`),
)
const members = fc.array(member, { minLength: 1, maxLength: 3 }).map(list => list.join())

test.each([
  ['parsed lines', findRoundedNumber],
  ['verbatim lines', (json: string) => findUnreadableNumber(json, false)],
  ['lossy verbatim lines', (json: string) => findUnreadableNumber(json, true)],
])('the quick check of %s misses no number that the exact check refuses', (_, find) => {
  const valid = fc.oneof(
    scalar,
    members.map(list => `[${list}]`),
  )
  // Only the exact check can return this number, and it does so if the line has no earlier one.
  const sentinel = '5e555'
  const property = fc.property(valid, json => {
    expect(find(json) ?? sentinel).toBe(find(`[${json},${sentinel}]`))
  })
  fc.assert(property, { numRuns: 20 * RUNS })
})

const line = fc
  .record({
    list: members,
    padding: fc.constantFrom(0, 0, JSON_BYTES - 40, JSON_BYTES),
    depth: fc.constantFrom(1, 1, 1, 1, 63, 64, MAX_DEPTH, MAX_DEPTH + 1),
    flaw: fc.constantFrom('', '', '', '', '', '', ',', ']', ',"', ',{"a":1,"a":2}'),
  })
  .map(({ list, padding, depth, flaw }) => {
    return `${'['.repeat(depth)}"${'x'.repeat(padding)}",${list}${flaw}${']'.repeat(depth)}\n`
  })

/** For each line, its stored text or its error. */
function outcomesOf(input: string, options: object): string[] {
  const outcomes: string[] = []
  function onInvalid({ line, code, message }: WalError) {
    outcomes[line! - 1] = `${code}: ${message}`
  }
  const splitter = new VerbatimSplitter({ ...options, as: 'json', onInvalid })
  for (const { chunk, line } of splitter.write(Buffer.from(input)).lines)
    outcomes[line - 1] = (chunk as VerbatimLine).bytes.toString()
  return outcomes
}

const WITH_SCHEMA = { repeatsName, hasSchema: true, needsValues: true }

test.each([{}, { lossy: true }, { needsValues: true }, WITH_SCHEMA, { ...WITH_SCHEMA, lossy: true }])(
  'an import accepts the same lines and gives the same errors as the parser alone: %o',
  options => {
    const property = fc.property(fc.array(line, { minLength: 1, maxLength: 5 }), lines => {
      const expected = outcomesOf(lines.join(''), options)
      expect(expected).toHaveLength(lines.length)
      expect(outcomesOf(lines.join(''), { ...options, jsonChecker })).toEqual(expected)
    })
    fc.assert(property, { numRuns: RUNS })
  },
)
