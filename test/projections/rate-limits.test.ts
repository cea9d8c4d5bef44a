// project() behind a database that admits only some transactions. The time is virtual, and the backoff is the default.
import { describe, expect, it } from 'vitest'
import { filled } from '../consumers/fixtures.js'
import { range } from '../consumers/helpers.js'
import { VirtualClock } from '../consumers/virtual-clock.js'
import { until } from '../helpers/waiting.js'
import { ModelView } from './model-view.js'

const [TOTAL, CHUNK] = [1024, 128]

/** Whether a transaction at this time is admitted. */
type Limit = (now: number) => boolean

function tokenBucket(burst: number, intervalMs: number): Limit {
  let [tokens, filledAt] = [burst, 0]
  return now => {
    tokens = Math.min(burst, tokens + (now - filledAt) / intervalMs)
    filledAt = now
    return tokens >= 1 && tokens-- > 0
  }
}

function fixedWindow(count: number, windowMs: number): Limit {
  let [window, used] = [0, 0]
  return now => {
    if (Math.floor(now / windowMs) !== window) [window, used] = [Math.floor(now / windowMs), 0]
    return used++ < count
  }
}

/** Refused requests count too, so that a client without a backoff never gets through. */
function slidingWindow(count: number, windowMs: number): Limit {
  const times: number[] = []
  return now => {
    times.push(now)
    return times.filter(time => time > now - windowMs).length <= count
  }
}

/** `share` is the part of a chunk that each transaction must still carry. Five attempts cover 1.5 s. */
const LIMITS = [
  { name: 'a token bucket', create: () => tokenBucket(3, 500), share: 1 },
  { name: 'one transaction a second', create: () => tokenBucket(1, 1000), share: 1 },
  { name: 'a quota for each second', create: () => fixedWindow(2, 1000), share: 1 },
  { name: 'a sliding window that counts refusals', create: () => slidingWindow(2, 1000), share: 1 },
  { name: 'one transaction in 2 s', create: () => tokenBucket(1, 2000), share: 1 / 2 },
]

async function start(admits: Limit, isBad = (_entries: readonly { index: number }[]) => false) {
  const clock = new VirtualClock()
  const wal = await filled(0, { clock })
  await Promise.all(range(1, TOTAL).map(() => wal.append('e')))
  const view = new ModelView()
  view.fault = entries => (admits(clock.monotonic()) && !isBad(entries) ? undefined : 'refused')
  // The view answers at once, or the clock would jump to the periodic check while a call is in flight.
  const options = { chunkMaxEntries: CHUNK, retry: undefined, readPosition: () => view.position, apply: view.applyNow }
  const run = view.start(wal, 'view', options)
  const sizes = () => view.history.slice(1).map(({ indexes }, i) => indexes.length - view.history[i]!.indexes.length)
  return { wal, view, run, sizes }
}

describe.each(LIMITS)('behind $name', ({ create, share }) => {
  it('keeps its transactions large', async () => {
    const { view, run, sizes } = await start(create())
    await until(() => view.indexes.length === TOTAL || sizes().length > 40)
    await run.stop()
    expect(view.indexes.length).toBe(TOTAL)
    // A chunk also ends where a read of the log does, which adds a few. A slower limit also halves the rest at the end.
    const extra = share === 1 ? 2 : 3 + Math.log2(CHUNK)
    expect(sizes().length).toBeLessThanOrEqual(TOTAL / (share * CHUNK) + extra)
  })

  it('stops before a bad entry, names it, and returns to large transactions once it passes', async () => {
    let bad = 683
    const { wal, view, run, sizes } = await start(create(), entries => entries.some(({ index }) => index === bad))
    await until(() => view.indexes.length === bad - 1 && view.sizes.slice(-8).every(size => size === 1))
    expect(wal.consumers()[0]).toMatchObject({ state: 'retrying', failedIndex: bad, checkpointIndex: bad - 1 })
    expect(sizes().length).toBeLessThan(25)

    bad = 0
    const before = sizes().length
    await run.caughtUp()
    await run.stop()
    expect(view.indexes).toEqual(range(1, TOTAL))
    expect(sizes()[before + 1]).toBeGreaterThanOrEqual(share * CHUNK)
  })
})

it('loses one transaction of a quota for each minute', async () => {
  const { run, sizes } = await start(fixedWindow(3, 60_000))
  await run.caughtUp()
  await run.stop()
  expect(sizes().slice(0, 8)).toEqual([CHUNK, CHUNK, CHUNK, 1, CHUNK, CHUNK, 1, CHUNK])
})

it('finds the size that a server accepts, also behind a token bucket', async () => {
  const { view, run, sizes } = await start(tokenBucket(3, 500), entries => entries.length > 40)
  await run.caughtUp()
  await run.stop()
  expect(view.indexes).toEqual(range(1, TOTAL))
  expect(sizes().length).toBeLessThan(TOTAL / 20)
})
