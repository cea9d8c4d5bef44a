import { expect, it } from 'vitest'
import { commonIndex, type FollowView } from '../../src/segments/follower/view.js'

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

it('a follower does not go back to an older state of the log', () => {
  expect(commonIndex(viewOf(1, 2), viewOf(1, 2, 3))).toBe(29)
  expect(commonIndex(viewOf(1, 2), viewOf(7))).toBe(0)
  expect(() => commonIndex(viewOf(5), viewOf(1, 2))).toThrow('an older state')
})

it('a follower of a copy that is some openings older is told what it has no more', () => {
  const before = viewOf(1, 2, 3, 4, 5)
  const lost = (firstIndex: number) => ({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex, lastIndex: 55 })
  // Written to since: final. Else a cache may show what was, so that it counts only where it stays.
  expect(() => commonIndex(before, viewWith(70, [epoch(1), epoch(2), epoch(3, 'other')]))).toThrow(
    expect.objectContaining(lost(30)),
  )
  expect(() => commonIndex(before, viewOf(1, 2))).toThrow(
    expect.objectContaining({ cause: expect.objectContaining(lost(26)) }),
  )
  expect(commonIndex({ ...before, lastIndex: 25 }, viewOf(1, 2))).toBe(Number.POSITIVE_INFINITY)
})
