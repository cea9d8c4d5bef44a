import { describe, expect, test } from 'vitest'
import { viewMemory } from '../../../src/codec/bytes/memory.js'
import { createFormat } from '../../../src/codec/create-format.js'
import { scanSegment } from '../../../src/segments/reading/scan.js'
import fc from '../../helpers/fast-check.js'
import { formats, headerFor } from '../../helpers/segments/segment-bytes.js'
import { commits, type EntrySpec, runWalkInMemory, write } from '../../helpers/segments/written-segment.js'

describe.each(formats.map(name => [name] as const))("scanSegment() with format '%s'", name => {
  const format = createFormat(name, headerFor(name).logId)
  const contentStart = format.encodeHeader(headerFor(name)).length
  const scan = (bytes: Buffer, scanBytes?: number) =>
    runWalkInMemory(
      bytes,
      scanSegment(format, headerFor(name), { contentStart, fileBytes: bytes.length, ...(scanBytes && { scanBytes }) }),
      ({ length }) => length,
    )

  /** Window sizes that split headers, entries and commits anywhere. They must be multiples of 8. */
  const scanBytes = fc.integer({ min: 1, max: 800 }).map(n => n * 8)

  test('returns the same result for any window size', () => {
    fc.assert(
      fc.property(commits, scanBytes, (input, windowBytes) => {
        const { bytes, ends } = write(format, name, input)
        const report = scan(bytes, windowBytes)
        expect(report).toEqual(scan(bytes))
        expect([report.end.offset, report.corruption, report.commits.length]).toEqual([
          ends.at(-1),
          undefined,
          ends.length,
        ])
      }),
      { numRuns: 150 },
    )
  })

  test('finds the same end for any window size in a truncated or zero-padded file', () => {
    const fraction = fc.double({ min: 0, max: 1, noNaN: true })
    fc.assert(
      fc.property(commits, scanBytes, fraction, fc.boolean(), (input, windowBytes, at, zeros) => {
        const { bytes, ends } = write(format, name, input)
        const length = contentStart + Math.floor(at * (bytes.length - contentStart))
        const left = Buffer.concat([bytes.subarray(0, length), Buffer.alloc(zeros ? 3000 : 0)])
        const report = scan(left, windowBytes)
        // Appended zeros can restore the padding of a truncated entry.
        if (!zeros) expect(report.end.offset).toBe(ends.findLast(end => end <= length) ?? contentStart)
        const reference = scan(left)
        const { minTimestamp, maxTimestamp, ...end } = reference.end
        expect(report).toMatchObject({ commits: reference.commits, provenEnd: reference.provenEnd, end })
      }),
      { numRuns: 150 },
    )
  })

  test.each([-1, 0, 1, 7, 8, 9, 300_000, 900_000])('reads entries that are %i bytes longer than the window', more => {
    const size = Math.max(1, (1 << 18) + more)
    const entries: EntrySpec[] = [10, size, 10, size].map((length, i) => ({
      payload: Buffer.alloc(Math.min(length, 1 << 20), i + 1),
      term: i,
      timestamp: i,
    }))
    const alone = entries.map(entry => [{ entries: [entry], transactionId: undefined }])
    const together = [[{ entries, transactionId: undefined }]]
    for (const input of [alone, together, [...together, ...alone]]) {
      const { bytes, ends } = write(format, name, input)
      const { end, corruption, commits } = scan(bytes)
      expect([end.offset, corruption, commits.length]).toEqual([bytes.length, undefined, ends.length])
      expect(end.lastTerm).toBe(3)
    }
  })
})

test('ignores an NDJSON commit whose newline is outside the window', () => {
  const header = headerFor('ndjson')
  const format = createFormat('ndjson', header.logId)
  const entries = [{ payload: Buffer.from('1'), term: 1, timestamp: 1 }]
  const { bytes } = write(format, 'ndjson', [[{ entries, transactionId: undefined }]])
  const probe = (length: number) => {
    const window = { ...viewMemory(bytes), start: 0, length }
    return Array.from({ length }, (_, position) => format.probeCommit(window, position, format.bind(header)))
      .filter(found => found !== undefined)
      .map(({ count }) => count)
  }
  expect([probe(bytes.length), probe(bytes.length - 1)]).toEqual([[1], []])
})
