import { expect, it } from 'vitest'
import { Frame, FrameWriter, KIND_ENTRIES } from '../../../src/extensions/jetstream/frame.js'
import { FrameCache } from '../../../src/extensions/jetstream/frame-cache.js'
import { range } from '../../helpers/log-fixture.js'

function frame(index: number, capacity: number): Frame {
  const header = {
    kind: KIND_ENTRIES,
    part: 0,
    hasMore: false,
    epochId: '0'.repeat(16),
    firstIndex: index,
    revision: 1,
    count: 1,
  }
  return new Frame(index, new FrameWriter(capacity, 0).seal({ ...header, offset: 0, lastTerm: 0, maxTimestamp: 0 }))
}

it('limits the memory that frames retain, not their length', () => {
  const cache = new FrameCache(3 * 4096)
  for (const index of range(1, 10)) {
    cache.add(frame(index, 64))
    cache.add(frame(index, 4096))
  }
  expect(range(1, 10).filter(index => cache.get(index))).toEqual([8, 9, 10])
})
