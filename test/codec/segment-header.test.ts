import { describe, expect, it } from 'vitest'
import { areSameHeaders } from '../../src/codec/metadata/segment-header.js'
import { decodeNdjsonHeader, encodeNdjsonHeader } from '../../src/codec/ndjson/header.js'
import type { Predecessor, SegmentHeader } from '../../src/codec/record/format.js'

const headerWith = (predecessor: Partial<Predecessor>): SegmentHeader => ({
  ...{ version: 2, logId: '00'.repeat(16), id: 2, firstIndex: 9, salt: '11'.repeat(16), createdAt: 1 },
  ...{
    epoch: { counter: 1, id: '22'.repeat(8), startIndex: 1 },
    epochBefore: undefined,
    begins: false,
    gap: undefined,
  },
  ...{ format: 'ndjson', encoding: 'text', maxEntryBytes: 100, maxBatchBytes: 100 },
  ...{ publishedEnd: 0, publishedLastIndex: 0 },
  predecessor: {
    ...{ id: 1, endOffset: 500, lastIndex: 8, commitCrc: 7, minTimestamp: 1, maxTimestamp: 2 },
    ...{ lastTerm: 0, epochOffset: 0, sealedAt: 3 },
    ...predecessor,
  },
})

describe('an NDJSON header', () => {
  it.each<Partial<Predecessor>>([{ lastTerm: -1 }, { id: -1 }, { commitCrc: 2 ** 32 }, { endOffset: 2 ** 53 }])(
    'is rejected if a number is out of range: %j',
    predecessor => {
      expect(decodeNdjsonHeader(encodeNdjsonHeader(headerWith({})))).toMatchObject({ kind: 'ok' })
      expect(decodeNdjsonHeader(encodeNdjsonHeader(headerWith(predecessor)))).toEqual({ kind: 'corrupt' })
    },
  )
})

it('headers of either format compare equal if all their fields do', () => {
  expect(areSameHeaders(headerWith({}), { ...headerWith({}), format: 'binary' })).toBe(true)
  expect(areSameHeaders(headerWith({}), headerWith({ commitCrc: 8 }))).toBe(false)
})
