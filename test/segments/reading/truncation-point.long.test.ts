import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { createFormat } from '../../../src/codec/create-format.js'
import { decodeSegmentHeader } from '../../../src/codec/metadata/segment-header.js'
import { decodeNdjsonHeader } from '../../../src/codec/ndjson/header.js'
import { Segment } from '../../../src/segments/model/segment.js'
import { scanSegment, walkToIndex, walkTruncated } from '../../../src/segments/reading/scan.js'
import { openLog } from '../../helpers/open-log.js'
import { runWalkInMemory } from '../../helpers/segments/written-segment.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

it.each(['binary', 'ndjson'] as const)(
  'finds the same truncation point with an offset table as with a full scan in format %s',
  async format => {
    const directory = tempDirectory('cut')
    onTestFinished(() => rmSync(directory, { recursive: true }))
    for (let run = 1; run <= 3; run++) {
      const wal = await openLog(directory, { format })
      await wal.append('alone', { term: run })
      await wal.appendBatch(['a', 'batch', 'of four', 'x'.repeat(5000)])
      await wal.append('alone')
      await wal.close()
    }
    const path = join(directory, readdirSync(directory).find(name => name.endsWith('.wal'))!)
    const bytes = readFileSync(path)
    const decoded = format === 'binary' ? decodeSegmentHeader(bytes.subarray(0, 4096)) : decodeNdjsonHeader(bytes)
    if (decoded.kind !== 'ok') throw new Error(decoded.kind)
    const { header } = decoded
    const layout = createFormat(format, header.logId)
    const contentStart = layout.encodeHeader(header).length
    const all = ({ length }: { length: number }) => length
    const { end } = runWalkInMemory(bytes, scanSegment(layout, header, { contentStart, fileBytes: bytes.length }), all)
    expect([end.lastIndex, end.epochOffset > 0]).toEqual([18, true])
    const segment = new Segment(header, path, contentStart, end, false)
    for (let index = 1; index <= 18; index++) {
      const expected = runWalkInMemory(bytes, walkToIndex(layout, segment, index), all)
      segment.offsets = undefined
      const { end: found, offsets } = runWalkInMemory(bytes, walkTruncated(layout, segment, index), all)
      expect([found, offsets.count]).toEqual([expected, index])
      segment.offsets = runWalkInMemory(bytes, walkTruncated(layout, segment, 18), all).offsets
      expect(runWalkInMemory(bytes, walkTruncated(layout, segment, index), all).end).toEqual(expected)
      expect(segment.offsets.count).toBe(18)
    }
  },
)
