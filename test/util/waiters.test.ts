import { expect, it } from 'vitest'
import { backoffDelay } from '../../src/util/backoff.js'
import { IndexWaiters } from '../../src/util/waiters.js'

it('IndexWaiters settles exactly the requested range, in any registration order', async () => {
  const waiters = new IndexWaiters()
  const outcomes = [5, 1, 4, 2, 3].map(index => waiters.wait(index).catch(reason => reason))
  waiters.rejectAbove(3, 'unreachable')
  waiters.resolveUpTo(2)
  waiters.rejectAll('closed')
  expect(await Promise.all(outcomes)).toEqual(['unreachable', undefined, 'unreachable', undefined, 'closed'])
  expect(waiters.size).toBe(0)
})

it('IndexWaiters keeps one promise per index', () => {
  const waiters = new IndexWaiters()
  expect(waiters.wait(7)).toBe(waiters.wait(7))
  expect(waiters.size).toBe(1)
})

it('IndexWaiters forgets an index when its last wait is aborted', async () => {
  const waiters = new IndexWaiters()
  const [first, second] = [new AbortController(), new AbortController()]
  const waits = [waiters.wait(7, first.signal), waiters.wait(8, first.signal), waiters.wait(7, second.signal)]
  first.abort('first')
  await Promise.allSettled(waits.slice(0, 2))
  expect(waiters.size).toBe(1)
  second.abort('second')
  await expect(waits[2]).rejects.toBe('second')
  expect(waiters.size).toBe(0)
})

it('backoffDelay() doubles up to the maximum', () => {
  expect([0, 1, 2, 3, 5000].map(attempt => backoffDelay(attempt, 10, 50))).toEqual([10, 20, 40, 50, 50])
  expect(backoffDelay(5000, 0, 50)).toBe(0)
})
