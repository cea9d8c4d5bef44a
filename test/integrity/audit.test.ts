import { afterEach, describe, expect, it } from 'vitest'
import { createFormat } from '../../src/codec/create-format.js'
import { resize } from '../../src/common/tuning.js'
import { auditContent } from '../../src/segments/reading/audit.js'
import { formats, headerFor } from '../helpers/segments/segment-bytes.js'
import { runWalkInMemory, write } from '../helpers/segments/written-segment.js'

const COMMITS = 8

describe.each(formats.map(name => [name] as const))('auditContent, format %s', name => {
  const header = headerFor(name)
  const { firstIndex } = header
  const format = createFormat(name, header.logId)
  const contentStart = format.encodeHeader(header).length
  /** Commits of two entries each. */
  const { bytes, ends } = write(
    format,
    name,
    Array.from({ length: COMMITS }, (_, i) => [
      {
        entries: [0, 1].map(n => ({ payload: Buffer.from(`payload ${i}.${n} `.repeat(20)), term: 1, timestamp: i })),
        transactionId: undefined,
      },
    ]),
  )
  const starts = [contentStart, ...ends]
  const audit = (content: Buffer) =>
    runWalkInMemory(
      content,
      auditContent(format, header, { contentStart, limit: content.length }),
      ({ length }) => length,
    )
  const broken = (...commits: number[]) => {
    const copy = Buffer.from(bytes)
    for (const commit of commits) copy[Math.floor((starts[commit]! + ends[commit]!) / 2)]! ^= 4
    return copy
  }

  let restore: (() => void) | undefined
  afterEach(() => restore?.())

  it('reports no corruption for intact commits followed by zeros', () => {
    for (const zeros of [0, 10_000]) {
      const found = audit(Buffer.concat([bytes, Buffer.alloc(zeros)]))
      const run = { offset: contentStart, end: bytes.length, firstIndex, lastIndex: firstIndex + 2 * COMMITS - 1 }
      expect(found).toMatchObject({
        entries: 2 * COMMITS,
        endOffset: bytes.length,
        corruptions: [],
        intactRuns: [run],
      })
      expect([found.minTimestamp, found.maxTimestamp, found.lastIndex]).toEqual([0, COMMITS - 1, run.lastIndex])
    }
  })

  it('resumes after a corrupt commit and reports its index range', () => {
    const found = audit(broken(2))
    expect(found.corruptions).toMatchObject([
      { offset: starts[2], end: ends[2], firstIndex: firstIndex + 4, lastIndex: firstIndex + 5, entriesBefore: 4 },
    ])
    expect(found.intactRuns.map(({ offset, end }) => [offset, end])).toEqual([
      [contentStart, starts[2]],
      [ends[2], bytes.length],
    ])
    expect(found.entries).toBe(2 * COMMITS - 2)
  })

  it('merges only adjacent corrupt commits', () => {
    expect(audit(broken(2, 3)).corruptions).toMatchObject([
      { offset: starts[2], end: ends[3], lastIndex: firstIndex + 7 },
    ])
    expect(audit(broken(1, 5)).corruptions.map(({ offset }) => offset)).toEqual([starts[1], starts[5]])
  })

  it('leaves the range open if no intact commit follows', () => {
    const found = audit(broken(COMMITS - 1))
    expect(found.corruptions).toMatchObject([{ offset: starts[COMMITS - 1], lastIndex: undefined }])
    expect([found.endOffset, found.lastIndex]).toEqual([starts[COMMITS - 1], firstIndex + 2 * COMMITS - 3])
  })

  it('counts corrupt ranges beyond the report limit', () => {
    restore = resize({ maxCorruptions: 2 })
    const found = audit(broken(0, 2, 4, 6))
    expect([found.corruptions.length, found.omittedCorruptions, found.entries]).toEqual([2, 2, 2 * COMMITS - 8])
  })
})
