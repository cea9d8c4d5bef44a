import { describe, expect, test } from 'vitest'
import { createFormat } from '../../src/codec/create-format.js'
import type { Format, FormatName } from '../../src/codec/record/format.js'
import type { Entry } from '../../src/common/types/entries.js'
import { Segment } from '../../src/segments/model/segment.js'
import {
  ScanFailure,
  type ScanReport,
  scanSegment,
  startSegmentScan,
  walkSegment,
} from '../../src/segments/reading/scan.js'
import fc from '../helpers/fast-check.js'
import { formats, headerFor } from '../helpers/segments/segment-bytes.js'
import { commits, entry, runWalkInMemory, write } from '../helpers/segments/written-segment.js'

function scan(format: Format, name: FormatName, bytes: Buffer): ScanReport {
  const header = headerFor(name)
  const contentStart = format.encodeHeader(header).length
  return runWalkInMemory(
    bytes,
    scanSegment(format, header, { contentStart, fileBytes: bytes.length }),
    ({ length }) => length,
  )
}

function read(format: Format, name: FormatName, bytes: Buffer, report: ScanReport): Entry<Buffer>[] {
  const header = headerFor(name)
  const segment = new Segment(header, 'segment', format.encodeHeader(header).length, report.end, true)
  const state = startSegmentScan(format, segment)
  const entries: Entry<Buffer>[] = []
  let next = header.firstIndex
  const walk = walkSegment(format, segment, state, (window, found) => {
    entries.push(...format.materialize(window, found, { from: 0, to: found.count, firstIndex: next }))
    next += found.count
    return undefined
  })
  runWalkInMemory(bytes, walk, ({ length }) => length)
  return entries
}

describe.each(formats.map(name => [name] as const))("format '%s'", name => {
  const format = createFormat(name, headerFor(name).logId)
  const { firstIndex } = headerFor(name)

  test('round-trips every field of every entry', () => {
    fc.assert(
      fc.property(commits, inputs => {
        const { bytes, ends } = write(format, name, inputs)
        const report = scan(format, name, bytes)
        const expected = inputs.flat().flatMap(({ entries, transactionId }) =>
          entries.map(({ payload, headers, ...stamps }) => ({
            ...stamps,
            data: payload,
            ...(transactionId && { transactionId }),
            ...(headers && { headers }),
          })),
        )
        expect([report.corruption, report.end.offset]).toEqual([undefined, bytes.length])
        expect(report.end.lastIndex).toBe(firstIndex + expected.length - 1)
        expect(report.provenEnd).toBe(ends.at(-2) ?? format.encodeHeader(headerFor(name)).length)
        expect(report.end.lastTerm).toBe(expected.at(-1)?.term)
        const stamps = expected.map(({ timestamp }) => timestamp)
        expect([report.end.minTimestamp, report.end.maxTimestamp]).toEqual([Math.min(...stamps), Math.max(...stamps)])
        const found = read(format, name, bytes, report)
        expect(found.map(({ index, checksum, ...rest }) => rest)).toEqual(expected)
        expect(found.map(({ index }) => index)).toEqual(expected.map((_, i) => firstIndex + i))
      }),
      { numRuns: 60 },
    )
  })

  test('rejects a commit whose proven end is past its own offset', () => {
    const one = { payload: Buffer.from('1'), term: 1, timestamp: 1 }
    const { bytes } = write(format, name, [[{ entries: [one], transactionId: undefined }]], 1)
    const contentStart = format.encodeHeader(headerFor(name)).length
    expect(scan(format, name, bytes)).toMatchObject({ provenEnd: 0, corruption: { offset: contentStart } })
  })

  test('the checksum of an entry is the same in every segment, commit and format', () => {
    fc.assert(
      fc.property(entry, one => {
        const checksums = formats.flatMap(other => {
          const codec = createFormat(other, headerFor(other).logId)
          const alone = write(codec, other, [[{ entries: [one], transactionId: undefined }]]).bytes
          return read(codec, other, alone, scan(codec, other, alone)).map(({ checksum }) => checksum)
        })
        expect(new Set(checksums).size).toBe(1)
      }),
      { numRuns: 30 },
    )
  })

  test('detects any flipped bit and returns only a prefix of the entries', () => {
    const location = fc.record({
      at: fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true }),
      bit: fc.nat({ max: 7 }),
    })
    fc.assert(
      fc.property(commits, location, (inputs, { at, bit }) => {
        const { bytes, ends } = write(format, name, inputs)
        const intact = read(format, name, bytes, scan(format, name, bytes))
        const start = format.encodeHeader(headerFor(name)).length
        const corrupted = Buffer.from(bytes)
        const position = start + Math.floor(at * (bytes.length - start))
        corrupted[position] = (corrupted[position] ?? 0) ^ (1 << bit)
        const report = scan(format, name, corrupted)
        const keptEnd = ends.findLast(end => end <= position) ?? start
        expect(report.end.offset).toBe(keptEnd)
        expect(report.corruption).toMatchObject({ offset: keptEnd })
        const kept = read(format, name, corrupted, report)
        expect(kept).toEqual(intact.slice(0, kept.length))
      }),
      { numRuns: 150 },
    )
  })

  test('returns only complete commits from a file truncated at any offset', () => {
    fc.assert(
      fc.property(commits, fc.double({ min: 0, max: 1, noNaN: true }), (inputs, at) => {
        const { bytes, ends } = write(format, name, inputs)
        const start = format.encodeHeader(headerFor(name)).length
        const truncateAt = start + Math.floor(at * (bytes.length - start))
        const report = scan(format, name, bytes.subarray(0, truncateAt))
        expect(report.end.offset).toBe(ends.findLast(end => end <= truncateAt) ?? start)
      }),
      { numRuns: 100 },
    )
  })

  test('rejects swapped, repeated or missing commits', () => {
    const { bytes, ends } = write(
      format,
      name,
      [1, 2, 3].map(n => [
        { entries: [{ payload: Buffer.from(`same ${n}`), term: 1, timestamp: 5 }], transactionId: undefined },
      ]),
    )
    const start = format.encodeHeader(headerFor(name)).length
    const [a, b, c] = [start, ...ends].slice(0, 3).map((from, i) => bytes.subarray(from, ends[i])) as [
      Buffer,
      Buffer,
      Buffer,
    ]
    const head = bytes.subarray(0, start)
    for (const [parts, intact] of [
      [[b, a, c], 0],
      [[a, a, b, c], 1],
      [[a, c], 1],
      [[a, b, b], 2],
      [[b], 0],
    ] as [Buffer[], number][]) {
      const report = scan(format, name, Buffer.concat([head, ...parts]))
      expect(report.end.lastIndex).toBe(firstIndex + intact - 1)
    }
  })

  test('fails a read if the file ends before the segment does', () => {
    const { bytes } = write(format, name, [
      [{ entries: [{ payload: Buffer.alloc(500), term: 0, timestamp: 0 }], transactionId: undefined }],
    ])
    const report = scan(format, name, bytes)
    expect(() => read(format, name, bytes.subarray(0, bytes.length - 100), report)).toThrow(ScanFailure)
  })

  test('rejects commits from another log, segment or salt', () => {
    const { bytes } = write(format, name, [
      [{ entries: [{ payload: Buffer.from('a'), term: 0, timestamp: 0 }], transactionId: undefined }],
    ])
    const header = headerFor(name)
    const contentStart = format.encodeHeader(header).length
    const foreign = [
      [createFormat(name, 'ff'.repeat(16)), header],
      [format, { ...header, id: header.id + 1 }],
      [format, { ...header, salt: '00'.repeat(16) }],
      [format, { ...header, firstIndex: firstIndex + 1 }],
    ] as const
    for (const [other, as] of foreign) {
      const report = runWalkInMemory(
        bytes,
        scanSegment(other, as, { contentStart, fileBytes: bytes.length }),
        ({ length }) => length,
      )
      expect(report.end.offset).toBe(contentStart)
    }
  })
})
