/* A scan verifies many whole commits in one WebAssembly call. It must end as one that takes them one by one. */

import { expect, test } from 'vitest'
import { BinaryFormat } from '../../../src/codec/binary/binary.js'
import { crc32 } from '../../../src/codec/bytes/crc32.js'
import {
  allocateMemory,
  EntryPositions,
  emptyScanDetails,
  type Memory,
  type ScanState,
  startScan,
} from '../../../src/codec/bytes/memory.js'
import { indexSeed } from '../../../src/codec/bytes/u64.js'
import { FLAG_ENDS_BATCH } from '../../../src/codec/record/format.js'
import { resize, type Sizes } from '../../../src/common/tuning.js'
import fc from '../../helpers/fast-check.js'
import { headerFor } from '../../helpers/segments/segment-bytes.js'

const header = headerFor('binary')
const format = new BinaryFormat(header.logId)
const binding = format.bind(header)
// Both offsets and indexes cross 32 bits.
const START = 2 ** 32 - 128
const FIRST_INDEX = 2 ** 32 - 2
const MAX_ENTRY_BYTES = 100

/** A commit without entries becomes an epoch record. */
type Commits = { length: number; flags: number }[][]
const plain = { length: 5, flags: FLAG_ENDS_BATCH }

function build(commits: Commits) {
  const memory = allocateMemory(16 << 10)
  const starts: number[] = []
  let [end, index, previousCrc] = [0, FIRST_INDEX, 0]
  for (const [i, entries] of commits.entries()) {
    const start = end
    starts.push(start)
    const framing = { binding, offset: START + start, provenEnd: START + (i % 2) * start, previousCrc }
    if (entries.length === 0) {
      const record = format.encodeEpoch({ epoch: { ...header.epoch, startIndex: index }, previous: 0 }, framing)
      end += record.bytes.copy(memory.bytes, start)
      previousCrc = record.crc
      continue
    }

    const range = { firstIndex: index, count: entries.length }
    end += format.commitPrefixBytes
    for (const { length, flags } of entries) {
      const fields = { index: index++, term: 0, timestamp: length, flags, transactionId: undefined }
      end = format.writeEntry(memory, end, fields, Buffer.alloc(length, 7))
    }
    previousCrc = format.frameCommit(memory, start, end, { ...framing, ...range }).crc
  }
  return { memory, starts, end }
}

interface Variant {
  collectsDetails?: boolean
  knowsPreviousCrc?: boolean
}

function scan(memory: Memory, length: number, limit: number, variant: Variant, sizes: Partial<Sizes> = {}) {
  const { collectsDetails = false, knowsPreviousCrc = true } = variant
  const at = { offset: START, limit: START + limit, index: FIRST_INDEX, previousCrc: knowsPreviousCrc ? 0 : undefined }
  const commitEnds: unknown[] = []
  const onCommitEnd = (state: ScanState) => void commitEnds.push(comparable(state))
  const details = collectsDetails ? { ...emptyScanDetails(), onCommitEnd } : undefined
  const state = startScan({ ...at, binding, maxEntryBytes: MAX_ENTRY_BYTES, details })
  const found = new EntryPositions()
  const restore = resize(sizes)
  try {
    const stop = format.scan({ ...memory, start: START, length }, state, found)
    return { stop, state: comparable(state), commitEnds, slots: [...found.slots.subarray(0, found.count)] }
  } finally {
    restore()
  }
}

function comparable(state: ScanState) {
  return structuredClone({ ...state, details: state.details && { ...state.details, onCommitEnd: undefined } })
}

/** Without a staging buffer, the scan runs in JavaScript. */
function expectSame(memory: Memory, length: number, limit = length, variant: Variant = {}) {
  const result = scan(memory, length, limit, variant)
  expect(result).toEqual(scan(memory, length, limit, variant, { stageBytes: 0 }))
  return result
}

test('the scans agree on a hundred small commits', () => {
  const { memory, end } = build(Array(100).fill([plain]))
  expect(scan(memory, end, end, {}, { stageBytes: end }).slots).toHaveLength(100)
  expectSame(memory, end)
})

test('a batch that is larger than the window gives the same result in both scans', () => {
  const { memory, end } = build([[plain, ...Array(100).fill({ ...plain, flags: 0 }), plain]])
  expect(scan(memory, end - 8, end, {}).slots).toHaveLength(101)
  expectSame(memory, end - 8, end)
})

test('the scans agree on a commit that takes several windows', () => {
  const entry = fc.record({ length: fc.nat(MAX_ENTRY_BYTES), flags: fc.constantFrom(0, FLAG_ENDS_BATCH) })
  const property = fc.property(
    fc.array(entry, { minLength: 10 }),
    fc.integer({ min: 18, max: 60 }),
    (entries, words) => {
      const { memory, end } = build([[...entries, plain]])
      const walk = (sizes: Partial<Sizes>) => {
        const at = { offset: START, limit: START + end, index: FIRST_INDEX, previousCrc: 0 }
        const state = startScan({ ...at, binding, maxEntryBytes: MAX_ENTRY_BYTES, details: emptyScanDetails() })
        const steps = []
        const restore = resize(sizes)
        do {
          const window = allocateMemory(8 * words)
          const length = memory.bytes.copy(window.bytes, 0, state.offset - START, end)
          const found = new EntryPositions()
          const stop = format.scan({ ...window, start: state.offset, length }, state, found)
          steps.push({ stop, state: comparable(state), slots: found.compact().slots })
        } while (steps.at(-1)!.stop.kind === 'more')
        restore()
        return steps
      }
      const steps = walk({})
      expect(steps.at(-1)!.stop.kind).toBe('end')
      expect(steps).toEqual(walk({ stageBytes: 0 }))
    },
  )
  fc.assert(property)
})

test('the scans agree on records, open batches, unknown flags and long entries, wherever the window or the file ends', () => {
  const flags = fc.constantFrom(...Array<number>(20).fill(FLAG_ENDS_BATCH), 0, 0, 0x4000 | FLAG_ENDS_BATCH)
  const entry = fc.record({ length: fc.nat(MAX_ENTRY_BYTES + 1), flags })
  const commits = fc.array(fc.array(entry, { maxLength: 3 }), { minLength: 1 })
  const cut = fc.oneof(fc.constant(0), fc.nat(200))
  const variant = fc.record({ collectsDetails: fc.boolean(), knowsPreviousCrc: fc.boolean() })
  const property = fc.property(commits, cut, cut, variant, (commits, a, b, variant) => {
    const { memory, end } = build(commits)
    expectSame(memory, Math.max(0, end - a), Math.max(0, end - b), variant)
  })
  fc.assert(property, { numRuns: 1000 })
})

const three: Commits = [[plain], [{ length: 9, flags: 0 }, plain], [plain]]

test('both scans find every flipped bit', () => {
  const { memory, end } = build(three)
  for (let bit = 0; bit < 8 * end; bit++) {
    memory.bytes[bit >> 3]! ^= 1 << (bit & 7)
    for (const collectsDetails of [false, true])
      expect(expectSame(memory, end, end, { collectsDetails }).stop.kind).toBe('bad')
    memory.bytes[bit >> 3]! ^= 1 << (bit & 7)
  }
})

test('the scans agree on a wrong header field under a valid checksum', () => {
  for (let bit = 64; bit < 8 * format.commitPrefixBytes; bit++) {
    const { memory, starts, end } = build(three)
    const at = starts[1]!
    memory.bytes[at + (bit >> 3)]! ^= 1 << (bit & 7)
    const crc = crc32(memory.bytes, at + 8, at + format.commitPrefixBytes, indexSeed(START + at, binding))
    memory.bytes.writeUInt32LE(crc, at + 4)
    expect(expectSame(memory, end).stop.kind).not.toBe('end')
  }
})
