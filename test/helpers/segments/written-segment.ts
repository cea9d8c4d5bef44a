import { expect } from 'vitest'
import { allocateMemory } from '../../../src/codec/bytes/memory.js'
import {
  FLAG_ENDS_BATCH,
  FLAG_HAS_HEADERS,
  FLAG_IN_TRANSACTION,
  type Format,
  type FormatName,
} from '../../../src/codec/record/format.js'
import { storedPayload } from '../../../src/codec/record/stored-payload.js'
import { encodeHeaders } from '../../../src/common/entry.js'
import type { Walk, WindowRequest } from '../../../src/segments/reading/window.js'
import fc from '../fast-check.js'
import { headerFor } from './segment-bytes.js'

export interface EntrySpec {
  payload: Buffer
  term: number
  timestamp: number
  headers?: Record<string, string> | undefined
}
/** Batches of one commit; a batch may be a transaction. */
export interface BatchInput {
  entries: EntrySpec[]
  transactionId: string | undefined
}

const name = fc.string({ unit: 'binary' })
export const entry: fc.Arbitrary<EntrySpec> = fc.record({
  payload: fc
    .oneof(
      { weight: 4, arbitrary: fc.uint8Array({ maxLength: 80 }) },
      { weight: 1, arbitrary: fc.uint8Array({ minLength: 3000, maxLength: 5000, size: 'max' }) },
      { weight: 2, arbitrary: fc.json().map(json => Buffer.from(json)) },
    )
    .map(bytes => Buffer.from(bytes)),
  term: fc.oneof(fc.nat(), fc.maxSafeNat()),
  // Admission normalizes -0.
  timestamp: fc.double({ noNaN: true, noDefaultInfinity: true }).map(timestamp => timestamp + 0),
  headers: fc.oneof(
    { weight: 2, arbitrary: fc.constant(undefined) },
    { weight: 1, arbitrary: fc.dictionary(name, name, { minKeys: 1, noNullPrototype: true }) },
  ),
})
const batch: fc.Arbitrary<BatchInput> = fc.record({
  entries: fc.array(entry, { minLength: 1, maxLength: 5 }),
  transactionId: fc.option(
    fc.uint8Array({ minLength: 8, maxLength: 8 }).map(id => Buffer.from(id).toString('hex')),
    { nil: undefined },
  ),
})
export const commits = fc.array(fc.array(batch, { minLength: 1, maxLength: 4 }), { minLength: 1, maxLength: 5 })

/** Serializes a segment. `beyond` is added to the proven end of each commit. */
export function write(
  format: Format,
  name: FormatName,
  inputs: BatchInput[][],
  beyond = 0,
): { bytes: Buffer; ends: number[] } {
  const header = headerFor(name)
  const parts = [format.encodeHeader(header)]
  let offset = parts[0]?.length ?? 0
  const ends: number[] = []
  let [index, previousCrc] = [header.firstIndex, 0]
  for (const batches of inputs) {
    const entries = batches.flatMap(({ entries, transactionId }) =>
      entries.map(({ payload, headers, ...one }, i) => ({
        ...one,
        payload: storedPayload(payload, { headers: encodeHeaders(headers) }),
        hasHeaders: headers !== undefined,
        transactionId,
        isLast: i === entries.length - 1,
      })),
    )
    const size = entries.reduce(
      (sum, { payload, transactionId }) =>
        sum + format.entryBytes(payload, transactionId === undefined ? 0 : FLAG_IN_TRANSACTION),
      0,
    )
    const memory = allocateMemory(format.commitPrefixBytes + size + format.commitSuffixBytes)
    let end = format.commitPrefixBytes
    for (const [i, { payload, isLast, hasHeaders, ...fields }] of entries.entries()) {
      const inTransaction = fields.transactionId === undefined ? 0 : FLAG_IN_TRANSACTION
      const flags = (isLast ? FLAG_ENDS_BATCH : 0) | inTransaction | (hasHeaders ? FLAG_HAS_HEADERS : 0)
      const bound = end + format.entryBytes(payload, flags)
      end = format.writeEntry(memory, end, { ...fields, index: index + i, flags }, payload)
      expect(end).toBeLessThanOrEqual(bound)
    }
    const framing = {
      binding: format.bind(header),
      offset,
      firstIndex: index,
      count: entries.length,
      provenEnd: offset + beyond,
      previousCrc,
    }
    const framed = format.frameCommit(memory, 0, end, framing)
    parts.push(Buffer.from(memory.bytes.subarray(0, framed.end)))
    offset += framed.end
    ends.push(offset)
    index += entries.length
    previousCrc = framed.crc
  }
  return { bytes: Buffer.concat(parts), ends }
}

/** Runs a walk over a buffer, in windows of `windowBytes` unless it needs more. */
export function runWalkInMemory<Result>(
  bytes: Buffer,
  walk: Walk<Result>,
  clamp: (request: WindowRequest) => number,
): Result {
  let step = walk.next()
  while (!step.done) {
    const { offset } = step.value
    const length = Math.max(0, Math.min(clamp(step.value), bytes.length - offset))
    const memory = allocateMemory(length)
    bytes.copy(memory.bytes, 0, offset, offset + length)
    step = walk.next({ ...memory, start: offset, length })
  }
  return step.value
}
