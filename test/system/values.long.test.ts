/* Never acknowledge what cannot be read: a value is either refused, or works everywhere that it can end up. */
import { pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import { isBuiltIn } from '../../src/codec/encodings/built-in.js'
import { MAX_DEPTH } from '../../src/common/depth.js'
import { MemoryStorage, openMemoryWal, SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import {
  bytes,
  command,
  type Encoding,
  json,
  lines,
  snapshotStore,
  structured,
  text,
  type Wal,
} from '../../src/index.js'
import { deadLetterAll } from '../helpers/dead-letters.js'
import fc from '../helpers/fast-check.js'
import { IS_SOAK } from '../helpers/tier.js'

const MAX_ENTRY_BYTES = 64 << 10

const schema = { '~standard': { version: 1, vendor: 'test', validate: () => ({}) } } as const
const custom: Encoding<unknown> = {
  name: 'custom',
  encode: value => Buffer.from(JSON.stringify(value)),
  decode: stored => JSON.parse(stored.toString()),
}
const ENCODINGS = {
  'json()': json(),
  'json() with a schema': json({ schema }),
  'a lossy json()': json({ lossy: true }),
  'structured()': structured(),
  'a custom encoding': custom,
  'text()': text(),
  'bytes()': bytes(),
} as Record<string, Encoding<unknown>>

/** `line` is the JSON of `data`. A log of text or bytes takes that line as its value. */
type WayIn = (wal: Wal<unknown>, input: { data: unknown; line: string; as: 'json' | 'text' }) => Promise<unknown>

const WAYS_IN: Record<string, WayIn> = {
  'append()': (wal, { data }) => wal.append(data),
  'append() with a key and a producer': (wal, { data }) =>
    wal.append(data, { key: 'k', producer: { id: 'p', sequence: 1 } }),
  'appendBatch()': (wal, { data }) => wal.appendBatch([data]),
  async 'a transaction'(wal, { data }) {
    await using transaction = wal.transaction()
    transaction.append(data)
    await transaction.commit()
  },
  'command()': (wal, { data }) => command(wal, async tx => void tx.append('k', data)),
  'writable()': (wal, { data }) => pipeline([{ data, key: 'k' }], wal.writable({ input: 'entry' })),
  "input: 'lines'": (wal, { line, as }) => pipeline([`${line}\n`], wal.writable({ input: 'lines', as })),
  'lines()': (wal, { line, as }) => pipeline([`${line}\n`], lines({ as }), wal.writable()),
}

/** JSON text with nesting around the limit, and where the stack overflows. */
const inputs = fc
  .record({
    leaf: fc.oneof(fc.double({ noNaN: true, noDefaultInfinity: true }), fc.string({ unit: 'grapheme' }), fc.boolean()),
    levels: fc.array(fc.boolean(), { minLength: 1, maxLength: 3 }),
    depth: fc.oneof(
      fc.nat(6),
      fc.constant(MAX_DEPTH),
      fc.constant(MAX_DEPTH + 1),
      fc.integer({ min: 1000, max: 8000 }),
    ),
    fillsEntry: fc.boolean(),
  })
  .map(({ leaf, levels, depth, fillsEntry }) => {
    const wrap = (inner: string) => {
      let line = inner
      for (let i = 0; i < depth; i++) line = levels[i % levels.length] ? `[${line}]` : `{"a":${line}}`
      return line
    }
    // Leaves less room than the headers of a dead letter need. structured() takes more bytes for each level.
    const padding = Math.max(
      0,
      MAX_ENTRY_BYTES - 100 - wrap('').length - 3 * Math.min(depth, MAX_DEPTH + 1) * Number(depth > 6),
    )
    return { depth, line: wrap(JSON.stringify(fillsEntry ? 'x'.repeat(padding) : leaf)) }
  })

async function expectUsable(wal: Wal<unknown>, encoding: Encoding<unknown>, expected: unknown): Promise<void> {
  const { data } = await wal.get(1)
  expect(Buffer.isBuffer(data) ? data.toString() : data).toEqual(expected)

  for (const as of ['ndjson', 'sse'] as const)
    expect((await wal.readable({ as, from: 1, live: false }).toArray()).join('')).toContain('"index":1')

  await using other = await openMemoryWal({ encoding, maxEntryBytes: MAX_ENTRY_BYTES })
  await deadLetterAll(wal, other)
  expect((await other.get(1)).data).toEqual(data)

  const ofState = isBuiltIn(encoding) ? undefined : structured()
  const snapshots = snapshotStore('/snapshots', { fileSystem: new SimulatedFileSystem(), encoding: ofState })
  await snapshots.save(wal, 1, data)
  expect((await snapshots.load(wal))!.state).toEqual(data)
}

const cases = Object.keys(ENCODINGS).flatMap(encoding => Object.keys(WAYS_IN).map(wayIn => [encoding, wayIn]))

test.each(cases)(
  '%s through %s refuses a value, or can read, dead-letter, emit and snapshot it',
  async (name, wayIn) => {
    const encoding = ENCODINGS[name!]!
    const as = ['text', 'bytes'].includes(encoding.name) ? 'text' : 'json'
    const examples = [MAX_DEPTH, MAX_DEPTH + 1].map((depth): [{ depth: number; line: string }] => [
      { depth, line: `${'['.repeat(depth)}${']'.repeat(depth)}` },
    ])

    const property = fc.asyncProperty(inputs, async ({ depth, line }) => {
      const data: unknown = as === 'text' ? line : JSON.parse(line)
      const options = { storage: new MemoryStorage(), encoding, maxEntryBytes: MAX_ENTRY_BYTES }
      const writer = await openMemoryWal(options)
      const refusal = await WAYS_IN[wayIn!]!(writer, { data, line, as }).then(
        () => undefined,
        error => error.code,
      )
      await writer.close()

      await using wal = await openMemoryWal(options)
      expect(refusal).toBe(as === 'json' && depth > MAX_DEPTH ? 'WAL_INVALID_ENTRY' : undefined)
      if (refusal === undefined) await expectUsable(wal, encoding, data)
      else expect(wal.lastIndex).toBe(0)
    })
    await fc.assert(property, { examples, numRuns: IS_SOAK ? 40 : 5, endOnFailure: true })
  },
)
