import { expect, it } from 'vitest'
import { commonIndex, type DurableState } from '../../../src/segments/follower/durable-state.js'

const epoch = (counter: number, id = `${counter}`) => ({ counter, id, startIndex: 10 * counter })
const stateWith = (lastIndex: number, epochs: ReturnType<typeof epoch>[]) =>
  ({
    manifest: { logId: 'one' },
    segments: [{ path: '/log/segment' }],
    epochs,
    lastIndex,
  }) as unknown as DurableState
const stateOf = (...counters: number[]) =>
  stateWith(
    10 * counters.at(-1)! + 5,
    counters.map(counter => epoch(counter)),
  )

it('finds the common index of two states and rejects an older state', () => {
  expect(commonIndex(stateOf(1, 2), stateOf(1, 2, 3))).toBe(29)
  expect(commonIndex(stateOf(1, 2), stateOf(7))).toBe(0)
  expect(() => commonIndex(stateOf(5), stateOf(1, 2))).toThrow('an older state')
})

it('reports the lost range if the log is replaced by a copy from an earlier epoch', () => {
  const before = stateOf(1, 2, 3, 4, 5)
  const lost = (firstIndex: number) => ({ code: 'WAL_TRUNCATED', lost: 'after', firstIndex, lastIndex: 55 })
  // A diverged copy fails immediately. A merely older one may be a stale cache, so its error is retryable.
  expect(() => commonIndex(before, stateWith(70, [epoch(1), epoch(2), epoch(3, 'other')]))).toThrow(
    expect.objectContaining(lost(30)),
  )
  expect(() => commonIndex(before, stateOf(1, 2))).toThrow(
    expect.objectContaining({ cause: expect.objectContaining(lost(26)) }),
  )
  expect(commonIndex({ ...before, lastIndex: 25 }, stateOf(1, 2))).toBe(Number.POSITIVE_INFINITY)
})
