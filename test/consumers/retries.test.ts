// 'retry' repeats the same chunk after a backoff. Only a timeout, 'skip' and 'dead-letter' halve it.

import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { RunOptions } from '../../src/common/types/consumers.js'
import { range } from '../helpers/consumers/logs.js'
import { filled, outage, quickly, retryOnce, start, withBatches, withUndecodable } from '../helpers/consumers/runs.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { VirtualClock } from '../helpers/virtual-clock.js'
import { until, walError } from '../helpers/waiting.js'

describe("'retry'", () => {
  it('repeats the same chunk, with a backoff before every call', async () => {
    const run = start(await filled(8, { clock: new VirtualClock() }), { onError: 'retry' }, (_, call) => call < 10)
    await run.caughtUp()
    expect(run.calls).toEqual(Array(10).fill(range(1, 8)))
    expect(run.delays).toEqual([100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000])
  })

  it.each([600, 5000, 200_000])('gets a whole chunk through each permit of one call in %i ms', async periodMs => {
    const clock = new VirtualClock()
    const admitted: number[] = []
    let permitAt = 0
    const run = start(await filled(640, { clock }), { onError: 'retry', chunkMaxEntries: 64 }, ({ length }) => {
      if (clock.monotonic() < permitAt) return true
      permitAt = clock.monotonic() + periodMs
      admitted.push(length)
      return false
    })
    await run.caughtUp()
    expect(admitted).toEqual(Array(10).fill(64))
  })

  it('halves a chunk after a timeout', async () => {
    const clock = new VirtualClock()
    const consumer = (await filled(8, { clock })).consumer('view')
    const sizes: number[] = []
    void consumer.run(
      ({ length }, { signal }) => {
        sizes.push(length)
        return clock.sleep(100 * length, signal)
      },
      { onError: 'retry', handlerTimeoutMs: 450 },
    )
    await consumer.waitForCaughtUp()
    expect(sizes).toEqual([8, 4, 4])
  })
})

describe('retries', () => {
  it.each<[string, RunOptions<string>]>([
    ["onError: 'retry'", { onError: 'retry', retry: quickly }],
    ['an onError function', { onError: () => 'retry', retry: quickly }],
    ['an onError function and deadLetter', { onError: () => 'retry', retry: quickly, deadLetter: async () => {} }],
    [
      'an onError function and retry.whenExhausted',
      { onError: () => 'retry', retry: { ...quickly, whenExhausted: 'skip' } },
    ],
    ['attempts: Infinity', { retry: { ...quickly, attempts: Infinity, whenExhausted: 'skip' } }],
  ])('are unlimited with %s', async (_, options) => {
    const { calls, caughtUp } = start(await filled(1), options, (_, call) => call < 30)
    await caughtUp()
    expect(calls).toHaveLength(30)
  })

  it.each<[string, RunOptions<string>]>([
    ['retry.attempts', { onError: () => 'retry', retry: { ...quickly, attempts: 10, whenExhausted: 'skip' } }],
    ['retry.whenExhausted', { retry: { ...quickly, whenExhausted: 'skip' } }],
    ['deadLetter', { retry: quickly, deadLetter: async () => undefined }],
  ])('end after 10 attempts if %s is set', async (_, options) => {
    const { calls, caughtUp } = start(await filled(1), options, () => true)
    await caughtUp()
    expect(calls).toHaveLength(10)
  })

  it.each([{}, { attempts: Infinity }])('end for an entry that cannot be decoded, with %o', async limit => {
    const wal = await withUndecodable()
    await wal.appendBatch(['good', 'bad'])
    const { calls, running } = start(wal, { retry: { ...quickly, ...limit } })
    await walError(running, 'WAL_INVALID_ENTRY')
    expect(calls).toEqual([[1]])
  })

  it('of a later entry do not keep the checkpoint before an undecodable one that was given up', async () => {
    const wal = await withUndecodable()
    await wal.appendBatch(['good', 'bad', 'good'])
    const onError: RunOptions<string>['onError'] = (_, [entry]) => (entry!.bytes === undefined ? 'retry' : 'skip')
    const { consumer, calls } = start(wal, { onError }, chunk => chunk.includes(3))
    await until(() => calls.length === 2)
    await consumer.stop()
    expect(consumer.checkpointIndex).toBe(2)
  })

  it('repeat a failed chunk with the same entries, although more have arrived', async () => {
    const wal = await filled(3)
    const { consumer, calls } = start(wal, { retry: quickly }, (_, call) => {
      if (call === 1) void wal.appendBatch(['e4', 'e5'])
      return call < 3
    })
    await consumer.waitForProcessed(5)
    expect(calls).toEqual([range(1, 3), range(1, 3), range(1, 3), [4, 5]])
  })

  it('cost one call per failure', async () => {
    const options = { retry: quickly, chunkMaxEntries: 30 }
    const { calls, caughtUp } = start(await withBatches(3000), options, (_, call) => call % 20 === 0)
    await caughtUp()
    expect(calls).toHaveLength(105)
  })

  it('are counted for each part of a split chunk', async () => {
    const retry = { ...quickly, attempts: 2, whenExhausted: 'skip' } as const
    const { calls, caughtUp } = start(await filled(8), { retry }, chunk => chunk.includes(3))
    await caughtUp()
    expect(calls.filter(chunk => chunk.includes(3)).map(chunk => chunk.length)).toEqual([8, 8, 4, 4, 2, 2, 1, 1])
  })

  it('repeat the whole chunk with an onError function', async () => {
    const options = { onError: () => 'retry' as const, retry: quickly }
    const { calls, caughtUp } = start(await filled(2), options, (_, call) => call < 3)
    await caughtUp()
    expect(calls).toEqual(Array(3).fill([1, 2]))
  })
})

describe('{ retryAfterMs }', () => {
  it('waits for the longer of the delay and the backoff, beyond maxDelayMs, and never shrinks the chunk', async () => {
    const advice = [60_000, 0, Number.NaN, -5, 2000]
    const onError = () => ({ retryAfterMs: advice.shift()! })
    const run = start(await filled(8, { clock: new VirtualClock() }), { onError }, (_, call) => call <= 5)
    await run.caughtUp()
    expect(run.delays).toEqual([60_000, 200, 400, 800, 2000])
    expect(run.sizes()).toEqual(Array(6).fill(8))
  })

  it('delays the next entry too if the attempts have run out', async () => {
    const clock = new VirtualClock()
    const times: number[] = []
    const onError = () => ({ retryAfterMs: 5000 })
    const options = { onError, retry: { attempts: 1, whenExhausted: 'skip' as const }, chunkMaxEntries: 1 }
    await start(await filled(2, { clock }), options, () => times.push(clock.monotonic()) === 1).caughtUp()
    expect(times[1]! - times[0]!).toBe(5000)
  })

  it.each([Infinity, '5', undefined])('stops the run if the delay is %j', async retryAfterMs => {
    const { running } = start(await filled(1), { onError: () => ({ retryAfterMs }) as never }, () => true)
    await expect(running).rejects.toThrow('{ retryAfterMs } with a finite number')
  })
})

describe('the retry options', () => {
  it.each([
    [{ minDelayMs: 60_000 }, [60_000, 60_000]],
    [{ maxDelayMs: 30 }, [30, 30]],
  ])('keep %j although the default of the other delay contradicts it', async (retry, delays) => {
    const run = start(await filled(1, { clock: new VirtualClock() }), { retry }, (_, call) => call < 3)
    await run.caughtUp()
    expect(run.delays).toEqual(delays)
  })

  it('refuse a minimum delay above the maximum', async () => {
    await walError(start(await filled(0), { retry: { minDelayMs: 2, maxDelayMs: 1 } }).running, 'WAL_INVALID_OPTION')
  })
})

describe('keys that fail together', () => {
  it.each([
    [{}, 180],
    [{ jitter: false }, 200],
  ])('with %j, wait %i ms instead of a maxDelayMs of 200', async (retry, delayMs) => {
    const { wal, clock, delays, run } = await outage()
    const random = vi.spyOn(Math, 'random').mockReturnValue(0.5)
    onTestFinished(() => random.mockRestore())
    await wal.appendEntries(['a', 'b'].map(key => ({ data: 'event', key })))
    run({ concurrency: 4, retry: { ...retry, maxDelayMs: 200 } })
    await until(() => delays.length === 2)
    clock.advance(100)
    await until(() => delays.length === 4)
    expect(delays).toEqual([100, 100, delayMs, delayMs])
  })
})

it.each([true, false])('keeps the process alive for a timeout, a backoff or a linger only if ref is %s', async ref => {
  const clock = new ManualClock()
  const setTimer = vi.spyOn(clock as VirtualClock, 'setTimer')
  const options = { ref, handlerTimeoutMs: 701, retry: { minDelayMs: 702 }, lingerMs: 703 }
  const run = start(await filled(1, { clock }), options, (_, call) => call === 1)
  await until(() => run.delays.length === 1)
  await retryOnce(clock, run)

  const timers = setTimer.mock.calls.filter(([, delayMs]) => delayMs > 700 && delayMs < 704)
  expect(timers.map(([, delayMs, timer]) => [delayMs, timer?.keepAlive])).toEqual(
    [701, 702, 701, 703].map(ms => [ms, ref]),
  )
})

describe.each<[string, RunOptions<string>]>([
  ["onError: 'skip'", { onError: 'skip' }],
  [
    'an onError function that splits',
    { onError: (_, __, { attempt }) => (attempt < 2 ? 'retry' : 'skip'), retry: quickly },
  ],
])('the chunk size with %s', (_, options) => {
  it('shrinks to what the handler accepts, and seldom exceeds it again', async () => {
    const { calls, caughtUp } = start(await withBatches(5000), options, chunk => chunk.length > 30)
    await caughtUp()
    const accepted = calls.filter(chunk => chunk.length <= 30)
    expect(accepted.flat()).toEqual(range(1, 5000))
    expect(accepted.length).toBeLessThan(5000 / 15)
    expect(calls.length - accepted.length).toBeLessThan(40)
  })

  it('never splits a batch with wholeBatches', async () => {
    const wal = await withBatches(...Array(100).fill(3))
    const { calls, caughtUp } = start(wal, { ...options, wholeBatches: true }, chunk => chunk.length > 10)
    await caughtUp()
    expect(calls.filter(chunk => chunk.length <= 10).flat()).toEqual(range(1, 300))
    expect(calls.filter(chunk => chunk[0]! % 3 !== 1 || chunk.length % 3 !== 0)).toEqual([])
  })

  it('ends at stop() between the parts of a chunk', async () => {
    const wal = await withBatches(1000)
    const { consumer, calls, running } = start(wal, options, chunk => {
      if (chunk.length <= 10 && chunk.includes(600)) queueMicrotask(() => void consumer.stop())
      return chunk.length > 10
    })
    await running
    expect(calls.at(-1)!.at(-1)).toBeLessThan(650)
    expect(consumer.lagEntries).toBe(1000 - calls.at(-1)!.at(-1)!)
  })
})

it('grows a chunk back once the cause of its halving has passed', async () => {
  const { calls, caughtUp } = start(await withBatches(1024), { onError: 'skip' }, (_, call) => call <= 4)
  await caughtUp()
  expect(calls.slice(4).map(({ length }) => length)).toEqual([64, 64, 128, 256, 512])
})
