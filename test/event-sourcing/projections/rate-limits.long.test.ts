// project() behind a database that admits only some transactions. The time is virtual, and the backoff is the default.
import { describe, expect, it } from 'vitest'
import { range } from '../../helpers/consumers/logs.js'
import { filled } from '../../helpers/consumers/runs.js'
import { ModelView } from '../../helpers/projections/model-view.js'
import { VirtualClock } from '../../helpers/virtual-clock.js'
import { until } from '../../helpers/waiting.js'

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

/** Five attempts cover 1.5 s. Behind a slower limit, project() halves until it has seen the limit's error pass. */
const LIMITS = [
  { name: 'a token bucket', create: () => tokenBucket(3, 500) },
  { name: 'one transaction a second', create: () => tokenBucket(1, 1000) },
  { name: 'a quota for each second', create: () => fixedWindow(2, 1000) },
  { name: 'a sliding window that counts refusals', create: () => slidingWindow(2, 1000) },
  { name: 'one transaction in 2 s', create: () => tokenBucket(1, 2000) },
  { name: 'one transaction in 10 s', create: () => tokenBucket(1, 10_000) },
  { name: 'one transaction a minute', create: () => tokenBucket(1, 60_000) },
  { name: 'a quota for each minute', create: () => fixedWindow(3, 60_000) },
]

async function start(admits: Limit, isBad = (_entries: readonly { index: number }[]) => false) {
  const clock = new VirtualClock()
  const wal = await filled(0, { clock })
  await Promise.all(range(1, TOTAL).map(() => wal.append('e')))
  const view = new ModelView()
  view.fault = entries => {
    if (!admits(clock.monotonic())) throw new Error(`Too many requests at ${clock.monotonic()} ms`)
    return isBad(entries) ? 'refused' : undefined
  }
  // The view answers at once, or the clock would jump to the periodic check while a call is in flight.
  const options = { chunkMaxEntries: CHUNK, retry: undefined, readPosition: () => view.position, apply: view.applyNow }
  const run = view.start(wal, 'view', options)
  const sizes = () => view.history.slice(1).map(({ indexes }, i) => indexes.length - view.history[i]!.indexes.length)
  return { wal, view, run, sizes }
}

describe.each(LIMITS)('behind $name', ({ create }) => {
  it('keeps its transactions large', async () => {
    const { view, run, sizes } = await start(create())
    await until(() => view.indexes.length === TOTAL || sizes().length > 40)
    await run.stop()
    expect(view.indexes.length).toBe(TOTAL)
    // A chunk also ends where a read of the log does, which adds up to two. The first refusal can cost one more.
    expect(sizes().length).toBeLessThanOrEqual(TOTAL / CHUNK + 3)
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
    expect(sizes().slice(before)).toContain(CHUNK)
  })
})

it('finds a bad entry whose error has gone away before', async () => {
  let calls = 0
  const isBad = (entries: readonly { index: number }[]) => calls++ === 0 || entries.some(({ index }) => index === 683)
  const { wal, view, run } = await start(() => true, isBad)
  await until(() => view.indexes.length === 682 && view.sizes.at(-1) === 1)
  expect(wal.consumers()[0]).toMatchObject({ failedIndex: 683 })
  await run.stop()
})

it('finds the size that a server accepts, also behind a token bucket', async () => {
  const { view, run, sizes } = await start(tokenBucket(3, 500), entries => entries.length > 40)
  await run.caughtUp()
  await run.stop()
  expect(view.indexes).toEqual(range(1, TOTAL))
  expect(sizes().length).toBeLessThan(TOTAL / 20)
})

it.each([1, 8])('keeps a size of %i through errors of another kind', async maxSize => {
  async function oversizedCalls(deadlockEvery: number) {
    let [oversized, fitting] = [0, 0]
    function isBad({ length }: readonly unknown[]) {
      if (length > maxSize) oversized++
      else if (++fitting % deadlockEvery === 0) throw new Error('deadlock detected')
      return length > maxSize
    }
    const { view, run } = await start(() => true, isBad)
    await until(() => view.indexes.length === TOTAL)
    await run.stop()
    return oversized
  }
  expect(await oversizedCalls(20)).toBe(await oversizedCalls(Infinity))
})
