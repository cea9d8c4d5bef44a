import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { allocateMemory, EntryPositions, startScan } from '../../src/codec/bytes/memory.js'
import { wasmCodec } from '../../src/codec/bytes/wasm.js'
import { NdjsonFormat } from '../../src/codec/ndjson/ndjson.js'
import { FLAG_ENDS_BATCH, FLAG_IN_TRANSACTION } from '../../src/codec/record/format.js'
import { headerFor } from './segment-bytes.js'

const header = headerFor('ndjson')
const START = 4096
/** A window larger than the staging buffer forces the JavaScript scan. */
const LONG = wasmCodec!.stage.bytes.length + 8

interface EntrySpec {
  data: Buffer
  term: number
  timestamp: number
  transactionId: string | undefined
}

/** Builds one commit. `corrupt` can modify its lines before the commit checksum is computed. */
function buildCommit(format: NdjsonFormat, inputs: readonly EntrySpec[], corrupt: (lines: Buffer) => void): Buffer {
  const size = inputs.reduce((sum, { data }) => sum + format.entryBytes(data, 0), 0)
  const memory = allocateMemory(size + format.commitSuffixBytes)
  let end = 0
  for (const [i, { data, term, timestamp, transactionId }] of inputs.entries()) {
    const endsBatch = i % 3 === 2 || i === inputs.length - 1 ? FLAG_ENDS_BATCH : 0
    const flags = endsBatch | (transactionId === undefined ? 0 : FLAG_IN_TRANSACTION)
    const fields = { index: header.firstIndex + i, term, timestamp, flags, transactionId }
    end = format.writeEntry(memory, end, fields, data)
  }
  corrupt(memory.bytes.subarray(0, end))
  const framing = {
    binding: format.bind(header),
    firstIndex: header.firstIndex,
    count: inputs.length,
    provenEnd: START,
  }
  return memory.bytes.subarray(0, format.frameCommit(memory, 0, end, { ...framing, offset: START, previousCrc: 0 }).end)
}

/** Scans `bytes` in a window of `windowBytes`. Returns the result and the decoded entries. */
function read(format: NdjsonFormat, bytes: Buffer, windowBytes: number) {
  const memory = allocateMemory(windowBytes)
  bytes.copy(memory.bytes)
  const window = { ...memory, start: START, length: windowBytes === LONG ? LONG : bytes.length }
  const state = startScan({
    binding: format.bind(header),
    maxEntryBytes: 3000,
    offset: START,
    limit: START + bytes.length,
    index: header.firstIndex,
    previousCrc: 0,
  })
  const found = new EntryPositions()
  const stop = format.scan(window, state, found)
  const range = { from: 0, to: found.count, firstIndex: header.firstIndex }
  return {
    stop,
    state,
    slots: [...found.slots.subarray(0, found.count)],
    entries: format.materialize(window, found, range),
  }
}

const text = fc.oneof(
  fc.string({ unit: 'grapheme-ascii', maxLength: 300, size: 'max' }),
  fc.string({ unit: 'binary', maxLength: 40 }),
  fc.constantFrom('x'.repeat(3000), 'x'.repeat(3001), '', '"', '\\', 'tab\t', 'é', '\u007f', 'a'.repeat(16)),
)
const number = fc.oneof(fc.nat(20), fc.maxSafeNat(), fc.constantFrom(999_999_999_999_999, 1e15))
const entry = (data: fc.Arbitrary<string>) =>
  fc.record({
    data: data.map(value => Buffer.from(value)),
    term: number,
    timestamp: fc.oneof({ weight: 4, arbitrary: fc.nat() }, number, fc.constantFrom(0.5, -1, 1e21, 2 ** 53)),
    transactionId: fc.option(fc.constant('0123456789abcdef'), { nil: undefined, freq: 5 }),
  })

describe.each([
  ['text', new NdjsonFormat(header.logId, true), text],
  ['JSON and bytes', new NdjsonFormat(header.logId), fc.oneof(fc.json(), text)],
] as const)('lines of %s', (_what, format, data) => {
  const commits = fc.array(entry(data), { minLength: 1, maxLength: 12 })

  it('decode to the written entries in both WebAssembly and JavaScript', () => {
    fc.assert(
      fc.property(commits, inputs => {
        const bytes = buildCommit(format, inputs, () => undefined)
        const byWasm = read(format, bytes, bytes.length)
        expect(byWasm).toEqual(read(format, bytes, LONG))
        if (inputs.some(({ data }) => data.length > 3000)) return
        expect(byWasm.entries.map(({ data }) => data.toString())).toEqual(inputs.map(({ data }) => data.toString()))
      }),
      { numRuns: 300 },
    )
  })

  it('are serialized identically by WebAssembly and JavaScript', () => {
    const [arena, alone] = [wasmCodec!.arenas[0]!, allocateMemory(1 << 16)]
    fc.assert(
      fc.property(entry(data), fc.maxSafeNat(), fc.nat(40), ({ data, transactionId, ...stamps }, index, position) => {
        const fields = { index, ...stamps, flags: transactionId === undefined ? 1 : 3, transactionId }
        const end = format.writeEntry(alone, position, fields, data)
        expect(format.writeEntry(arena, position, fields, data)).toBe(end)
        const bytes = alone.bytes.subarray(position, end)
        expect(arena.bytes.subarray(position, end).equals(bytes)).toBe(true)
        expect(end - position).toBeLessThanOrEqual(format.entryBytes(data, 0))
      }),
      { numRuns: 1000 },
    )
  })

  it('are rejected by both scans if a byte changes, even with a valid commit checksum', () => {
    fc.assert(
      fc.property(commits, fc.nat(), fc.integer({ min: 1, max: 255 }), (inputs, location, flip) => {
        const bytes = buildCommit(format, inputs, lines => void (lines[location % lines.length]! ^= flip))
        expect(read(format, bytes, bytes.length)).toEqual(read(format, bytes, LONG))
      }),
      { numRuns: 1000 },
    )
  })
})
