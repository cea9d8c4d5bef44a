// While a sink fails, the retries of a concurrent run do not grow with the backlog, and failing keys starve no others.

import { describe, expect, it } from 'vitest'
import type { RunOptions } from '../../src/common/types/consumers.js'
import type { Entry } from '../../src/common/types/entries.js'
import { range } from '../helpers/consumers/logs.js'
import { filled } from '../helpers/consumers/runs.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { turns, until } from '../helpers/waiting.js'

const CONCURRENCY = 8
/** The failures before the run slows down: 50 in a row, and one for each slot. */
const BURST = 50 + CONCURRENCY
const STEP_MS = 25
const noKey = () => undefined
const ownKey = (index: number) => `key-${index}`

interface Setup {
  count: number
  keyOf: (index: number) => string | undefined
  accepts: (index: number, now: number) => boolean
  options?: RunOptions<string>
}

/** Resolves once the run has done all that it can without the clock. */
async function start({ count, keyOf, accepts, options }: Setup) {
  const clock = new ManualClock()
  const wal = await filled(0, { clock })
  await wal.appendEntries(range(1, count).map(index => ({ key: keyOf(index), data: 'e' })))

  const stored: number[] = []
  const refused: number[] = []
  function send([entry]: readonly Entry<string>[]) {
    const { index } = entry!
    if (accepts(index, clock.monotonic())) return void stored.push(index)
    refused.push(index)
    throw new Error('HTTP 503')
  }
  async function settle() {
    for (let calls = -1; calls < stored.length + refused.length; await turns(3)) calls = stored.length + refused.length
  }
  async function pass(durationMs: number) {
    for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += STEP_MS) {
      clock.advance(STEP_MS)
      await settle()
    }
  }

  const consumer = wal.consumer('api')
  void consumer.run(send, { concurrency: CONCURRENCY, onError: 'retry', ...options })
  await until(() => stored.length + refused.length > 0)
  await settle()
  return { wal, clock, consumer, stored, refused, pass }
}

describe.each([100, 1000])('a sink that is down, with a backlog of %i', count => {
  it('gets 40 calls a second if the entries have no key', async () => {
    const { refused, pass } = await start({ count, keyOf: noKey, accepts: () => false })
    await pass(2000)
    expect(refused.length).toBe(BURST + 80)
  })

  it('gets one call for each key, and then 40 retries a second', async () => {
    const { refused, pass } = await start({ count, keyOf: ownKey, accepts: () => false })
    await until(() => refused.length === count)
    await pass(100)
    expect(refused.length).toBe(count + BURST)
    await pass(2000)
    expect(refused.length).toBe(count + BURST + 80)
  })
})

it('gets no more retries because entries expire', async () => {
  const { wal, clock, refused, pass } = await start({
    count: 100,
    keyOf: ownKey,
    accepts: () => false,
    options: { maxAgeMs: 60_000 },
  })
  await pass(200)
  const before = refused.length
  await wal.appendEntries(range(1, 50).map(n => ({ key: `old-${n}`, data: 'e', timestamp: clock.now() - 60_001 })))
  await pass(100)
  expect(refused.length).toBe(before + 4)
})

it('uses a rate limit that allows no burst, with at most two refusals for each entry', async () => {
  let lastAt = -Infinity
  function accepts(_: number, now: number) {
    if (now - lastAt < STEP_MS) return false
    lastAt = now
    return true
  }
  const { stored, refused, pass } = await start({
    count: 1000,
    keyOf: noKey,
    accepts,
    options: { onError: () => ({ retryAfterMs: 0 }) },
  })
  await pass(2000)
  expect(stored.length).toBe(81)
  expect(refused.length).toBeLessThanOrEqual(CONCURRENCY + stored.length + 80)
})

describe('while the clock stands still', () => {
  it('healthy keys pass failing ones whose retries have spent the budget', async () => {
    const { wal, stored, pass } = await start({ count: 500, keyOf: ownKey, accepts: index => index > 500 })
    await pass(200)
    await wal.appendEntries(range(501, 600).map(index => ({ key: ownKey(index), data: 'e' })))
    await until(() => stored.length === 100)
  })

  it('a healthy key passes entries without a key that wait for the budget', async () => {
    const keyOf = (index: number) => (index > 600 ? 'healthy' : undefined)
    const { stored, refused } = await start({ count: 601, keyOf, accepts: index => index > 600 })
    await until(() => stored.length === 1)
    expect(refused.length).toBeLessThanOrEqual(2 * BURST)
  })

  it('entries without a key get their first call if they can expire', async () => {
    const options = { maxAgeMs: 5000, onError: () => ({ retryAfterMs: 0 }) }
    const { stored } = await start({ count: 300, keyOf: noKey, accepts: index => index === 300, options })
    expect(stored).toEqual([300])
  })

  it('entries without a key go on if only one call in ten succeeds', async () => {
    const { stored } = await start({ count: 1000, keyOf: noKey, accepts: index => index % 10 === 0 })
    expect(stored.length).toBe(100)
  })
})

it('delivers the entries without a key that follow more failing ones than there are slots', async () => {
  const { stored, pass } = await start({ count: 100, keyOf: noKey, accepts: index => index > 80 })
  await pass(2000)
  expect(stored).toEqual(range(81, 100))
})

it('retries a brief failure ahead of the keys that are down, and those in their order', async () => {
  let failures = 0
  const accepts = (index: number) => index === 501 && ++failures > 2
  const { wal, stored, refused, pass } = await start({ count: 500, keyOf: ownKey, accepts })
  await pass(200)
  await wal.append('e', { key: 'brief' })
  await until(() => failures === 1)
  await pass(500)
  expect(stored).toEqual([501])
  expect(refused.slice(500).filter(index => index > 50 && index <= 65)).toEqual(range(51, 65))
})

it('retries a key with an old backlog ahead of the keys that are down', async () => {
  let isUp = true
  const keyOf = (index: number) => (index <= 2 ? 'busy' : ownKey(index))
  const clock = new ManualClock()
  const wal = await filled(0, { clock })
  await wal.appendEntries(range(1, 500).map(index => ({ key: keyOf(index), data: 'e' })))
  const stored: number[] = []
  async function send([entry]: readonly Entry<string>[]) {
    if (entry!.index === 1) await until(() => !isUp)
    else if (entry!.index > 2 || !isUp) throw new Error('HTTP 503')
    stored.push(entry!.index)
  }
  const retryingKeys = (count: number) => until(() => wal.consumers()[0]!.retryingKeys === count)
  void wal.consumer('api').run(send, { concurrency: CONCURRENCY, onError: 'retry' })
  await retryingKeys(498)

  clock.advance(100)
  isUp = false
  await retryingKeys(499)
  isUp = true
  for (let step = 0; step < 8; step++, await turns(5)) clock.advance(STEP_MS)
  expect(stored).toEqual([1, 2])
})

it('ends with stop() while the budget is spent, and leaves the entries to the next run', async () => {
  const { consumer } = await start({ count: 100, keyOf: noKey, accepts: () => false })
  await consumer.stop()

  const sent = new Set<number>()
  void consumer.run(([entry]) => void sent.add(entry!.index), { concurrency: CONCURRENCY })
  await consumer.waitForCaughtUp()
  expect(sent.size).toBe(100)
})
