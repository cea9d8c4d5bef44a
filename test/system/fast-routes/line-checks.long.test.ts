/* Lines are checked and admitted in blocks. Each must still pass maxLineBytes and the schema. */
import { isUtf8 } from 'node:buffer'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import { jsonChecker } from '../../../src/codec/encodings/plain-json.js'
import { repeatsName } from '../../../src/codec/encodings/repeated-name.js'
import { VerbatimLine } from '../../../src/codec/encodings/verbatim.js'
import { json, type WalError } from '../../../src/index.js'
import { LineSplitter } from '../../../src/streams/input/line-splitter.js'
import { VerbatimSplitter } from '../../../src/streams/input/verbatim-splitter.js'
import fc from '../../helpers/fast-check.js'
import { openLog } from '../../helpers/open-log.js'

function jsonWith(accepts: (value: { n: number }) => boolean) {
  const validate = (value: unknown) => (accepts(value as { n: number }) ? { value } : { issues: [{ message: 'no' }] })
  return json({ schema: { '~standard': { version: 1, vendor: 'test', validate } } })
}

const toLines = (values: object[]) => values.map(value => `${JSON.stringify(value)}\n`).join('')

test.each([
  { as: 'text' },
  { as: 'text', isVerbatim: true },
  { as: 'json', isVerbatim: true, jsonChecker },
  { as: 'json', isVerbatim: true, repeatsName },
] as const)('a line is refused exactly if it is too long or not UTF-8, wherever chunks end: %o', options => {
  const texts = fc.string({ unit: fc.constantFrom('a', 'é', '€', '€', '€', '👍'), maxLength: 7 })
  const line = fc.oneof(
    { arbitrary: texts.map(text => Buffer.from(options.as === 'json' ? `["${text}"]` : text)), weight: 30 },
    { arbitrary: fc.constant(Buffer.from('["\xff"]', 'latin1')), weight: 1 },
  )
  const inputs = fc.record({
    sent: fc.array(line, { minLength: 8 }),
    ending: fc.constantFrom('\n', '\r\n'),
    maxLineBytes: fc.integer({ min: 5, max: 20 }),
    chunkBytes: fc.integer({ min: 1, max: 200 }),
  })
  const property = fc.property(inputs, ({ sent, ending, maxLineBytes, chunkBytes }) => {
    const outcomes: unknown[] = []
    function onInvalid(error: WalError, bytes: Buffer) {
      outcomes[error.line! - 1] = [error.code, bytes.toString('hex')]
    }
    const Splitter = 'isVerbatim' in options ? VerbatimSplitter : LineSplitter
    const splitter = new Splitter({ ...options, maxLineBytes, onInvalid })
    const input = Buffer.concat(sent.flatMap(line => [line, Buffer.from(ending)]))
    const reused = Buffer.alloc(chunkBytes)
    for (let at = 0; at < input.length; at += chunkBytes) {
      const { lines } = splitter.write(reused.subarray(0, input.copy(reused, 0, at)))
      reused.fill(0)
      for (const { chunk, line } of lines) outcomes[line - 1] = chunk instanceof VerbatimLine ? `${chunk.bytes}` : chunk
    }

    const expected = sent.map(line => {
      if (line.length > maxLineBytes) return ['WAL_ENTRY_TOO_LARGE', line.toString('hex', 0, maxLineBytes)]
      return isUtf8(line) ? line.toString() : ['WAL_INVALID_ENTRY', line.toString('hex')]
    })
    expect(outcomes).toEqual(expected)
  })
  fc.assert(property, { numRuns: 60 })
})

test.each(['writable', 'transform'] as const)('no combination of options lets %s() skip the schema', async call => {
  // The schema marks each record, and the log stores what it returns.
  await using wal = await openLog(undefined, { encoding: jsonWith(value => Object.assign(value, { seen: 1 }).n !== 4) })
  const sent = [1, 2, 3, 4, 5, 6].map(n => ({ n }))
  const seen = sent.map(record => ({ ...record, seen: 1 }))
  const sequence = (value: unknown) => (value as { n: number }).n
  const combinations = [undefined, {}, { sequence }]
    .flatMap(producer => [{ producer }, { producer, key: 'k' }])
    .flatMap(options => [undefined, () => {}].map(onInvalid => ({ ...options, onInvalid })))
    .flatMap(options => [undefined, 7].map(maxLineBytes => ({ ...options, maxLineBytes })))

  for (const { producer, ...options } of combinations) {
    const from = wal.lastIndex + 1
    const sink = wal[call]({ input: 'lines', ...options, producer: producer && { id: `p${from}`, ...producer } })
    if (sink instanceof Readable) sink.resume()
    const error = await pipeline([toLines(sent)], sink).catch(error => error)
    await wal.sync()
    const stored = (await wal.replay({ from }).toArray()).map(entry => entry.data)
    expect([error?.line, stored]).toEqual(options.onInvalid ? [undefined, seen.toSpliced(3, 1)] : [4, seen.slice(0, 3)])
  }
})

test('the schema sees no line after the one at which an import fails', async () => {
  const seen: number[] = []
  await using wal = await openLog(undefined, { encoding: jsonWith(({ n }) => seen.push(n) > 0), maxEntryBytes: 1024 })
  const body = toLines([{ n: 1 }, { n: 2, text: 'x'.repeat(2000) }, { n: 3 }])
  const sink = wal.writable({ input: 'lines', producer: { id: 'file' } })
  await expect(pipeline([body], sink)).rejects.toMatchObject({ code: 'WAL_ENTRY_TOO_LARGE' })
  expect(seen).toEqual([1, 2])
})

test.each([40, 65_536, 65_537, 1_114_111, 1_114_112])('numbers are told from hashes in a line of %i bytes', length => {
  const accepted = ['"a1e999"', '"1e999-a"', '"9007199254740993"', '1e300']
  const refused = ['1e999', '1e999,"a"', '9007199254740993,"a"', '1,']
  for (const options of [{}, { repeatsName }]) {
    const splitter = new VerbatimSplitter({
      ...options,
      as: 'json',
      jsonChecker,
      maxLineBytes: length,
      onInvalid() {},
    })
    const passes = (end: string) =>
      splitter.write(`["${'x'.repeat(length - 5 - end.length)}",${end}]\n`).lines.length > 0
    expect([...accepted, ...refused].filter(passes)).toEqual(accepted)
  }
})

test.each([' ', '\t', '\u00a0'])('an import with a schema skips the blank line %j', async blank => {
  await using wal = await openLog(undefined, { encoding: jsonWith(() => true) })
  await pipeline([`${blank}\n{"n":1}\n${blank}\r\n`], wal.writable({ input: 'lines' }))
  expect(await wal.replay().toArray()).toMatchObject([{ data: { n: 1 } }])
})
