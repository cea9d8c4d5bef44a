import { expect, it } from 'vitest'
import { WriteQueue } from '../../../src/consumers/state/write-queue.js'
import { deferred } from '../../../src/util/waiters.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { turns } from '../../helpers/waiting.js'

function setUp(intervalMs: number) {
  const clock = new ManualClock()
  const writtenAt: number[] = []
  const queue = new WriteQueue(clock, async () => void writtenAt.push(clock.monotonic()))
  queue.schedule = { intervalMs: () => intervalMs, keepAlive: () => false }
  return { queue, clock, writtenAt }
}

it('plans no second write for a change while the first waits in the queue', async () => {
  const { queue, clock, writtenAt } = setUp(100)
  const blocker = deferred<void>()
  void queue.run(() => blocker.promise)
  queue.planAfterChange()
  clock.advance(0)
  queue.planAfterChange()
  expect(clock.delays()).toEqual([])

  blocker.resolve()
  await turns()
  queue.planAfterChange()
  expect([writtenAt, clock.delays()]).toEqual([[0], [100]])
})

it.each([100, 60_000])('retries after one second, whatever changes, with an interval of %i ms', intervalMs => {
  const { queue, clock } = setUp(intervalMs)
  queue.planPoll()
  queue.planRetry()
  queue.planAfterChange()
  expect(clock.delays()).toEqual([1000])
})

it('plans nothing once it has ended', () => {
  const { queue, clock } = setUp(100)
  queue.planRetry()
  queue.end()
  queue.planAfterChange()
  queue.planNow()
  expect(clock.delays()).toEqual([])
})
