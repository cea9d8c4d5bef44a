import { describe, expect, it, vi } from 'vitest'
import { health } from '../../src/api/health.js'
import { range } from '../helpers/consumers/logs.js'
import { MODES, outage } from '../helpers/consumers/runs.js'
import { turns, until } from '../helpers/waiting.js'

describe('maxAgeMs', () => {
  it.each(MODES)('gives up each old entry without a call, with %j', async mode => {
    const { sink, skipped, run, append } = await outage()
    await append(9000, 5001, 5000, 7000, 0)
    sink.isDown = false
    await run({ ...mode, maxAgeMs: 5000, onError: 'stop' }).waitForCaughtUp()
    await turns()
    expect([sink.calls.flat(), skipped]).toEqual([
      [3, 5],
      [1, 2, 4],
    ])
  })

  it('lets a batch expire only as a whole with wholeBatches', async () => {
    const { sink, run, append } = await outage()
    await append(9000, 9000)
    await append(9000, 0)
    sink.isDown = false
    await run({ maxAgeMs: 5000, wholeBatches: true }).waitForCaughtUp()
    expect(sink.calls).toEqual([[3, 4]])
  })

  it('still makes calls if more entries expire while it stores dead letters', async () => {
    const { clock, sink, run, append } = await outage()
    await append(...range(1, 100).map(n => 5003 - n))
    sink.isDown = false
    await run({ maxAgeMs: 5000, deadLetter: async () => clock.advance(5) }).waitForCaughtUp()
    expect(sink.calls).toEqual([range(3, 100)])
  })

  it('stores the dead letters of a chunk once, although the rest of it fails until the run ends', async () => {
    const { sink, run, append } = await outage()
    await append(9000, 9000, 0)
    const deadLetter = vi.fn()
    const consumer = run({ maxAgeMs: 5000, deadLetter })
    await until(() => sink.calls.length === 1)
    await consumer.stop()
    expect([deadLetter.mock.calls.length, consumer.checkpointIndex]).toEqual([2, 2])
  })

  it.each([
    { ages: [9000, 9000], wholeBatches: false, checkpointIndex: 3 },
    { ages: [9000, 9000], wholeBatches: true, checkpointIndex: 2 },
    { ages: [0, 9000], wholeBatches: false, checkpointIndex: 0 },
  ])('keeps its progress if deadLetter fails within a chunk: %j', async ({ ages, wholeBatches, checkpointIndex }) => {
    const { wal, append } = await outage()
    await append(...ages)
    await append(9000, 9000)
    const deadLetter = async ({ index }: { index: number }) => {
      if (index === 4) throw new Error('database is down')
    }
    const consumer = wal.consumer('sender')
    const running = consumer.run(() => undefined, { maxAgeMs: 5000, wholeBatches, deadLetter })
    await expect(running).rejects.toThrow('Cannot store entry 4')
    expect(consumer.checkpointIndex).toBe(checkpointIndex)
  })

  it('logs an error if there is no deadLetter', async () => {
    const logger = { debug() {}, info() {}, warn() {}, error: vi.fn() }
    const { run, append } = await outage({ logger })
    await append(9000)
    await run({ maxAgeMs: 5000 }).waitForCaughtUp()
    expect(logger.error.mock.calls).toMatchObject([[{ index: 1, err: { code: 'WAL_TIMEOUT' } }, 'entry skipped']])
  })

  it.each(MODES)('frees an entry during a longer pause, which the next entry still obeys, with %j', async mode => {
    const { sink, run, append, pass } = await outage()
    await append(0)
    const consumer = run({ ...mode, maxAgeMs: 5000, onError: () => ({ retryAfterMs: 8000 }) })
    await pass(0)
    await pass(5001)
    expect(consumer.checkpointIndex).toBe(1)

    await append(0)
    await pass(2998)
    expect(sink.calls).toEqual([[1]])
    await pass(1)
    expect(sink.calls).toEqual([[1], [2]])
  })

  it.each(MODES)('keeps a pause although an entry has expired on arrival, with %j', async mode => {
    const { sink, skipped, run, append, pass } = await outage()
    await append(0)
    run({ ...mode, maxAgeMs: 5000, onError: () => ({ retryAfterMs: 8000 }) })
    await pass(0)
    await pass(5001)
    await append(9000)
    await until(() => skipped.length === 2)

    await append(0)
    await pass(2998)
    expect(sink.calls).toEqual([[1]])
    await pass(1)
    expect(sink.calls).toEqual([[1], [3]])
  })

  it.each(MODES)('leaves health() failing while every entry expires, with %j', async mode => {
    const { wal, sink, run, append, pass } = await outage()
    sink.isDown = false
    await append(0)
    await run({ ...mode, maxAgeMs: 25_000, onError: () => ({ retryAfterMs: 1000 }) }).waitForCaughtUp()

    sink.isDown = true
    for (let seconds = 0; seconds < 80; seconds += 10) {
      await append(0)
      await pass(10_000)
    }
    expect(wal.consumers()[0]!.checkpointIndex).toBeGreaterThan(5)
    expect(health(wal).reasons).toContainEqual(expect.stringContaining('is stalled'))

    await pass(25_000)
    expect([health(wal).ok, wal.consumers()[0]!.retryingKeys]).toEqual([false, undefined])
    await pass(60_000)
    expect(health(wal).reasons).toEqual([])
  })

  it.each(MODES)('fails health() while every entry has expired on arrival, with %j', async mode => {
    const { wal, clock, sink, run, append } = await outage()
    const consumer = run({ ...mode, maxAgeMs: 5000 })
    const healthAfter = async (delayMs: number, age: number) => {
      clock.advance(delayMs)
      await append(age)
      await consumer.waitForCaughtUp()
      return health(wal).reasons
    }
    sink.isDown = false

    expect([await healthAfter(0, 9000), await healthAfter(59_000, 9000)]).toEqual([[], []])
    expect(await healthAfter(1000, 9000)).toEqual([expect.stringMatching(/is stalled.*60000 ms.*maxAgeMs/)])
    clock.advance(60_000)
    expect(health(wal).ok).toBe(true)
    expect(await healthAfter(0, 9000)).toHaveLength(1)
    expect(await healthAfter(0, 0)).toEqual([])
  })

  it('passes health() while only the entries of a dead key expire', async () => {
    const { wal, sink, skipped, run, append, pass } = await outage()
    await append(0)
    run({ concurrency: 4, maxAgeMs: 25_000, onError: () => ({ retryAfterMs: 1_000_000 }) })
    await until(() => wal.consumers()[0]!.retryingKeys === 1)
    sink.isDown = false
    await wal.append('event', { key: 'other' })
    await until(() => wal.consumers()[0]!.state === 'running')

    for (let count = 1; count <= 5; count++) {
      await pass(count === 1 ? 20_000 : 14_000)
      await append(0)
      await pass(6000)
      await until(() => skipped.length === count)
      expect(health(wal).reasons).toEqual([])
    }
  })

  it('ends the retries of a run that lingers once nothing is left', async () => {
    const { wal, run, append, pass } = await outage()
    await append(0)
    run({ maxAgeMs: 50, lingerMs: 5000 })
    await pass(0)
    await pass(51)
    expect(wal.consumers()).toMatchObject([{ state: 'running', checkpointIndex: 1 }])
  })

  it('gives up a backlog while calls that hang have every slot for retries', async () => {
    const { wal, sink, skipped, run, append, pass } = await outage()
    await wal.append('event', { key: 'hangs' })
    await append(...Array(100).fill(4900))
    const stop = new AbortController()
    run({
      concurrency: 2,
      maxAgeMs: 5000,
      signal: stop.signal,
      onError: (_, [e]) => ({ retryAfterMs: e!.index * 100 }),
    })
    await pass(0)

    sink.onCall = () => new Promise(resolve => stop.signal.addEventListener('abort', resolve))
    await pass(101)
    await until(() => skipped.length === 100)
    expect(sink.calls).toEqual([[1], [2], [1]])
    stop.abort()
  })
})
