import { describe, expect, it } from 'vitest'
import { BinaryFormat } from '../../src/codec/binary/binary.js'
import { allocateMemory, EntryPositions, startScan } from '../../src/codec/bytes/memory.js'
import { wasmCodec } from '../../src/codec/bytes/wasm.js'
import { FLAG_ENDS_BATCH, FLAG_IN_TRANSACTION } from '../../src/codec/record/format.js'
import fc from '../helpers/fast-check.js'
import { headerFor } from '../helpers/segments/segment-bytes.js'

const header = headerFor('binary')
const format = new BinaryFormat(header.logId)
/** A window larger than the staging buffer forces the JavaScript scan. */
const LONG = wasmCodec!.stage.bytes.length + 8

/** Builds one commit with entries of these lengths. Every third entry and the last one end a batch. */
function buildCommit(lengths: readonly number[]): Buffer {
  const size = lengths.reduce((sum, length) => sum + format.entryBytes(Buffer.alloc(length), 0), 0)
  const memory = allocateMemory(format.commitPrefixBytes + size)
  let end = format.commitPrefixBytes
  for (const [i, length] of lengths.entries()) {
    const flags = i % 3 === 2 || i === lengths.length - 1 ? FLAG_ENDS_BATCH : 0
    const fields = { index: header.firstIndex + i, term: i, timestamp: i / 3, flags, transactionId: undefined }
    end = format.writeEntry(memory, end, fields, Buffer.alloc(length, i + 1))
  }
  const framing = {
    binding: format.bind(header),
    firstIndex: header.firstIndex,
    count: lengths.length,
    provenEnd: 4096,
  }
  const framed = format.frameCommit(memory, 0, end, { ...framing, offset: 4096, previousCrc: 0 })
  return memory.bytes.subarray(0, framed.end)
}

/** Scans `bytes` in a window of `length` bytes. Returns the result and the final state. */
function scan(bytes: Buffer, windowBytes: number, limit = 4096 + bytes.length) {
  const memory = allocateMemory(windowBytes)
  bytes.copy(memory.bytes)
  const state = startScan({
    binding: format.bind(header),
    maxEntryBytes: header.maxEntryBytes,
    offset: 4096,
    limit,
    index: header.firstIndex,
    previousCrc: 0,
  })
  const found = new EntryPositions()
  const length = windowBytes === LONG ? LONG : bytes.length
  const stop = format.scan({ ...memory, start: 4096, length }, state, found)
  return { stop, state, found: [...found.slots.subarray(0, found.count)] }
}

/** Asserts that the WebAssembly and JavaScript scans agree. */
function expectSame(bytes: Buffer): void {
  expect(scan(bytes, bytes.length)).toEqual(scan(bytes, LONG))
}

describe('entries serialized as a batch', () => {
  it.each([
    ['in WebAssembly', wasmCodec!.arenas[0]!],
    ['in JavaScript', allocateMemory(65536)],
  ])('equal entries serialized individually %s', (_way, row) => {
    const alone = allocateMemory(65536)
    const transactionIds = fc.constantFrom(undefined, '0123456789abcdef')
    const entries = fc.array(fc.record({ length: fc.nat(700), term: fc.maxSafeNat(), transactionId: transactionIds }), {
      minLength: 1,
      maxLength: 12,
    })
    fc.assert(
      fc.property(entries, fc.integer({ min: 1, max: 2 ** 52 }), (inputs, firstIndex) => {
        let end = 48
        for (const [i, { length, term, transactionId }] of inputs.entries()) {
          const flags = transactionId === undefined ? 0 : FLAG_IN_TRANSACTION
          const fields = { index: firstIndex + i, term, timestamp: i / 3, flags, transactionId }
          const payload = Buffer.alloc(length, i + 1)
          const after = format.writeEntry(alone, end, fields, payload)
          expect(format.writeEntryDeferringChecksum(row, end, fields, payload)).toBe(after)
          end = after
        }
        format.checksumEntries(row, 48, end, firstIndex)
        expect(row.bytes.subarray(48, end).equals(alone.bytes.subarray(48, end))).toBe(true)
      }),
      { seed: 20261223 },
    )
  })
})

describe('the WebAssembly scan', () => {
  it('agrees with the JavaScript scan on intact and corrupt commits', () => {
    const lengths = fc.array(fc.oneof(fc.nat(40), fc.integer({ min: 0, max: 700 })), { minLength: 1, maxLength: 12 })
    const flips = fc.array(fc.tuple(fc.nat(), fc.nat(7)), { maxLength: 2 })
    fc.assert(
      fc.property(lengths, flips, (inputs, at) => {
        const bytes = buildCommit(inputs)
        for (const [location, bit] of at) bytes[location % bytes.length]! ^= 1 << bit
        expectSame(bytes)
      }),
    )
  })

  it('has room for a commit that fills the staging buffer with empty entries', () => {
    const count = Math.floor((wasmCodec!.stage.bytes.length - format.commitPrefixBytes) / 32)
    const bytes = buildCommit(new Array<number>(count).fill(0))
    expect(scan(bytes, bytes.length)).toMatchObject({ stop: { kind: 'end' }, state: { remaining: 0 } })
    expect(scan(bytes, bytes.length).found).toHaveLength(count)
    expectSame(bytes)
  })

  it('detects nonzero padding at any entry length', () => {
    for (let length = 0; length <= 24; length++) {
      const intact = buildCommit([length])
      const dataEnd = format.commitPrefixBytes + 32 + length
      expect(scan(intact, intact.length).stop.kind).toBe('end')
      for (let at = dataEnd; at < intact.length; at++) {
        const bytes = Buffer.from(intact)
        bytes[at] = 1
        expect(scan(bytes, bytes.length).stop.kind).toBe('bad')
      }
    }
  })
})
