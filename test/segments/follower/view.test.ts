import { expect, it } from 'vitest'
import { commonIndex, type FollowView } from '../../../src/segments/follower/view.js'

const epoch = (counter: number, id = `${counter}`) => ({ counter, id, startIndex: 10 * counter })
const viewWith = (lastIndex: number, epochs: ReturnType<typeof epoch>[]) =>
  ({
    manifest: { logId: 'one' },
    segments: [{ path: '/log/segment' }],
    epochs,
    lastIndex,
  }) as unknown as FollowView
const viewOf = (...counters: number[]) =>
  viewWith(
    10 * counters.at(-1)! + 5,
    counters.map(counter => epoch(counter)),
  )

it('finds the common index of two views and rejects an older view', () => {
  expect(commonIndex(viewOf(1, 2), viewOf(1, 2, 3))).toBe(29)
  expect(commonIndex(viewOf(1, 2), viewOf(7))).toBe(0)
  expect(() => commonIndex(viewOf(5), viewOf(1, 2))).toThrow('an older state')
})

it('reports the lost range if the log is replaced by a copy from an earlier epoch', () => {
  const before = viewOf(1, 2, 3, 4, 5)
  const lost = (firstIndex: number) => ({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex, lastIndex: 55 })
  // A diverged copy fails immediately. A merely older one may be a stale cache, so its error is retryable.
  expect(() => commonIndex(before, viewWith(70, [epoch(1), epoch(2), epoch(3, 'other')]))).toThrow(
    expect.objectContaining(lost(30)),
  )
  expect(() => commonIndex(before, viewOf(1, 2))).toThrow(
    expect.objectContaining({ cause: expect.objectContaining(lost(26)) }),
  )
  expect(commonIndex({ ...before, lastIndex: 25 }, viewOf(1, 2))).toBe(Number.POSITIVE_INFINITY)
})
