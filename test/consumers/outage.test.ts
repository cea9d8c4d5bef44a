// What happens to the entries that a run holds while its sink is down: they expire, or they leave the log.
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { internalsOf } from '../../src/core/internals.js'
import type { ConsumerOptions, Entry, RunOptions } from '../../src/core/types.js'
import { followWal, text } from '../../src/index.js'
import { health } from '../../src/telemetry/health.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, type LogOptions, openLog } from '../helpers/open-log.js'
import { turns, until } from '../helpers/waiting.js'
import { indexes, range } from './helpers.js'

const keep = closeAfterEach()
const MODES = [{}, { concurrency: 4 }]

/** A log whose retries wait until the test advances the clock, and a sink that is down until the test says otherwise. */
async function setup(logOptions: LogOptions = {}) {
  const clock = new ManualClock()
  const wal = keep(await openLog(undefined, { clock, ...logOptions }))
  const sink = { isDown: true, calls: [] as number[][], times: [] as number[], onCall: (): unknown => undefined }
  const given = { skipped: [] as number[], delays: [] as number[] }

  const run = (options: RunOptions<string>, consumerOptions?: ConsumerOptions<string>) => {
    const consumer = wal.consumer('sender', consumerOptions)
    consumer.on('skip', ({ index }) => given.skipped.push(index))
    consumer.on('retry', ({ delayMs }) => given.delays.push(delayMs))
    const send = async (entries: readonly Entry<string>[]) => {
      sink.calls.push(indexes(entries))
      sink.times.push(clock.monotonic())
      await sink.onCall()
      if (sink.isDown) throw new Error('HTTP 503')
    }
    void consumer.run(send, { onError: 'retry', ...options })
    return consumer
  }
  /** Appends one batch, with an entry for each age in milliseconds. */
  const append = (...ages: number[]) =>
    wal.appendEntries(ages.map(age => ({ data: 'event', key: 'acme', timestamp: clock.now() - age })))
  const pass = async (delayMs: number) => {
    clock.advance(delayMs)
    await turns(30)
  }
  clock.advance(1_000_000)
  return { wal, clock, sink, ...given, run, append, pass }
}

describe('maxAgeMs', () => {
  it.each(MODES)('gives up each old entry without a call, with %j', async mode => {
    const { sink, skipped, run, append } = await setup()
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
    const { sink, run, append } = await setup()
    await append(9000, 9000)
    await append(9000, 0)
    sink.isDown = false
    await run({ maxAgeMs: 5000, wholeBatches: true }).waitForCaughtUp()
    expect(sink.calls).toEqual([[3, 4]])
  })

  it('still makes calls if more entries expire while it stores dead letters', async () => {
    const { clock, sink, run, append } = await setup()
    await append(...range(1, 100).map(n => 5003 - n))
    sink.isDown = false
    await run({ maxAgeMs: 5000, deadLetter: async () => clock.advance(5) }).waitForCaughtUp()
    expect(sink.calls).toEqual([range(3, 100)])
  })

  it('stores the dead letters of a chunk once, although the rest of it fails until the run ends', async () => {
    const { sink, run, append } = await setup()
    await append(9000, 9000, 0)
    const deadLetter = vi.fn()
    const consumer = run({ maxAgeMs: 5000, deadLetter })
    await until(() => sink.calls.length === 1)
    await consumer.drain()
    expect([deadLetter.mock.calls.length, consumer.checkpointIndex]).toEqual([2, 2])
  })

  it.each([
    { ages: [9000, 9000], wholeBatches: false, checkpointIndex: 3 },
    { ages: [9000, 9000], wholeBatches: true, checkpointIndex: 2 },
    { ages: [0, 9000], wholeBatches: false, checkpointIndex: 0 },
  ])('keeps its progress if deadLetter fails within a chunk: %j', async ({ ages, wholeBatches, checkpointIndex }) => {
    const { wal, append } = await setup()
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
    const { run, append } = await setup({ logger })
    await append(9000)
    await run({ maxAgeMs: 5000 }).waitForCaughtUp()
    expect(logger.error.mock.calls).toMatchObject([[{ index: 1, err: { code: 'WAL_TIMEOUT' } }, 'entry skipped']])
  })

  it.each(MODES)('frees an entry during a longer pause, which the next entry still obeys, with %j', async mode => {
    const { sink, run, append, pass } = await setup()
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

  it.each(MODES)('leaves health() failing while every entry expires, with %j', async mode => {
    const { wal, sink, run, append, pass } = await setup()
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
    expect([health(wal).reasons, wal.consumers()[0]!.retryingKeys]).toEqual([[], undefined])
  })

  it.each(MODES)('fails health() while every entry has expired on arrival, with %j', async mode => {
    const { wal, clock, sink, run, append } = await setup()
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
    const { wal, sink, skipped, run, append, pass } = await setup()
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
    const { wal, run, append, pass } = await setup()
    await append(0)
    run({ maxAgeMs: 50, lingerMs: 5000 })
    await pass(0)
    await pass(51)
    expect(wal.consumers()).toMatchObject([{ state: 'running', checkpointIndex: 1 }])
  })

  it('gives up a backlog while calls that hang have every slot for retries', async () => {
    const { wal, sink, skipped, run, append, pass } = await setup()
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

describe('an entry that leaves the log', () => {
  it.each(MODES)('does not restart the backoff or end the retries, with %j', async mode => {
    const { wal, sink, delays, run, append, pass } = await setup()
    await append(0, 0, 0, 0, 0)
    const onLost = vi.fn()
    sink.onCall = () => wal.truncateBefore(sink.calls.length + 1)
    run({ ...mode, chunkMaxEntries: 1, onLost })
    for (const [i, delayMs] of [100, 200, 400].entries()) {
      await until(() => delays.length > i)
      await pass(delayMs - 1)
      expect(sink.calls).toHaveLength(i + 1)
      await pass(1)
    }

    await until(() => delays.length === 4)
    expect([sink.calls.flat(), delays]).toEqual([range(1, 4), [100, 200, 400, 800]])
    expect(onLost.mock.calls.flat()).toEqual(range(1, 3).map(index => ({ firstIndex: index, lastIndex: index })))
    expect(wal.consumers()).toMatchObject([{ state: 'retrying', failedIndex: 4, since: 1_000_000 }])
  })

  it.each(MODES)('does not end a stall, even if it was the last one, with %j', async mode => {
    const { wal, clock, sink, delays, run } = await setup()
    const replies: (() => void)[] = []
    sink.onCall = () => new Promise<void>(resolve => replies.push(resolve))
    await wal.append('event')
    const consumer = run({ ...mode, onLost: () => undefined })
    await until(() => replies.length === 1)
    clock.advance(70_000)
    await wal.truncateBefore(2)
    replies[0]!()
    await until(() => delays.length === 1)
    clock.advance(100)
    await consumer.waitForCaughtUp()

    await wal.append('event')
    await until(() => replies.length === 2)
    expect(wal.consumers()[0]!.stalledMs).toBe(70_100)
    sink.isDown = false
    replies[1]!()
    await consumer.waitForCaughtUp()
    expect(health(wal).reasons).toEqual([])
  })

  it('leaves its slot to other keys while onLost is retried', async () => {
    const { wal, clock, sink, delays, run, append } = await setup()
    await append(0)
    const onLost = vi.fn().mockRejectedValueOnce(new Error('HTTP 503'))
    const consumer = run({ concurrency: 1, onLost })
    await until(() => delays.length === 1)
    await wal.truncateBefore(2)
    sink.isDown = false
    clock.advance(100)
    await until(() => delays.length === 2)

    await wal.append('event', { key: 'other' })
    await until(() => sink.calls.length === 2)
    expect([onLost.mock.calls.length, wal.consumers()[0]!.retryingKeys]).toEqual([1, 1])
    clock.advance(100)
    await consumer.waitForCaughtUp()
    expect(onLost).toHaveBeenCalledTimes(2)
  })

  it('is reported during the backoff of its key, which continues', async () => {
    const { wal, sink, run, append, pass } = await setup()
    await append(0, 0)
    const onLost = vi.fn()
    run({ concurrency: 4, onLost, onError: () => ({ retryAfterMs: 8000 }) })
    await pass(0)
    await wal.truncateBefore(2)
    await append(0)
    await until(() => onLost.mock.calls.length === 1)
    await pass(7999)
    expect([sink.calls, wal.consumers()[0]!.retries]).toMatchObject([[[1]], [{ index: 2, key: 'acme' }]])
  })

  it.each(MODES)('becomes no dead letter if it is erased while onError decides, with %j', async mode => {
    const { wal, sink, run, append } = await setup()
    await append(0)
    const deadLetter = vi.fn()
    const onError = async () => {
      await wal.compact({ upTo: await wal.deleteKey('acme', 'erased') })
      sink.isDown = false
      return 'dead-letter' as const
    }
    await run({ ...mode, onError, deadLetter }).waitForProcessed(2)
    expect([sink.calls, deadLetter.mock.calls]).toEqual([[[1], [2]], []])
  })

  it('becomes no dead letter if it is erased while an earlier one of its chunk is stored', async () => {
    const { wal, sink, run, append } = await setup()
    await append(9000, 9000)
    sink.isDown = false
    const deadLetter = vi.fn(async () => void (await wal.compact({ upTo: await wal.deleteKey('acme', 'erased') })))
    await run({ maxAgeMs: 5000, deadLetter }).waitForProcessed(3)
    expect(deadLetter).toHaveBeenCalledOnce()
  })

  it('gets no call if it was erased, and a later entry of its chunk expires first', async () => {
    const { wal, clock, sink, run, append, pass } = await setup()
    await append(0)
    await wal.append('event', { key: 'other', timestamp: clock.now() - 4950 })
    run({ maxAgeMs: 5000 })
    await until(() => sink.calls.length === 1)
    await wal.compact({ upTo: await wal.deleteKey('acme', 'erased') })
    await pass(100)
    await until(() => sink.calls.length === 2)
    expect(sink.calls).toEqual([[1, 2], [3]])
  })

  describe.each(MODES)('of a follower, with %j', mode => {
    it.each(['erased', 'deleted'])('gets no call once the follower has seen that it was %s', async how => {
      const fileSystem = new SimulatedFileSystem()
      const wal = keep(await openLog(fileSystem))
      await wal.append('event', { key: 'acme' })
      const follower = keep(await followWal('/log', { fileSystem, encoding: text() }))
      const sent: number[] = []
      const send = (entries: readonly Entry<string>[]) => {
        sent.push(...indexes(entries))
        throw new Error('HTTP 503')
      }
      const options = { ...mode, retry: { maxDelayMs: 1 }, onLost() {} }
      void follower.consumer('sender', { directory: '/state' }).run(send, options)
      await until(() => sent.length > 0)

      const deletion = await wal.deleteKey('acme', 'erased')
      await (how === 'erased' ? wal.compact({ upTo: deletion }) : wal.truncateBefore(deletion))
      await internalsOf(follower)!.log.follower!.refresh()
      sent.length = 0
      await until(() => sent.length > 2)
      expect(sent).not.toContain(1)
    })
  })

  it.each(MODES)('gets no call once its segment is rewritten, before compact() has finished, with %j', async mode => {
    const { wal, clock, sink, run, append, pass } = await setup()
    await append(0)
    await wal.rotate()
    await append(...Array(50).fill(0))
    run({ ...mode, chunkMaxEntries: 1 })
    await pass(0)

    let isErased = false
    const onProgress = () => {
      try {
        wal.getSync(1)
      } catch {
        isErased = true
        clock.advance(100)
      }
    }
    await wal.compact({ upTo: await wal.deleteKey('acme', 'erased'), onProgress })
    await pass(0)
    expect([isErased, sink.calls.filter(([index]) => index === 1).length]).toEqual([true, 1])
  })
})

describe('keys that fail together', () => {
  it.each([
    [{}, 180],
    [{ jitter: false }, 200],
  ])('with %j, wait %i ms instead of a maxDelayMs of 200', async (retry, delayMs) => {
    const { wal, clock, delays, run } = await setup()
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

describe('health() beyond maxRejectionsInRow', () => {
  const options = { onError: 'skip', maxRejectionsInRow: 2 } as const

  it.each(MODES)('fails on a quiet log until a call succeeds, with %j', async mode => {
    const { wal, sink, run, append, pass } = await setup()
    const consumer = run({ ...mode, ...options })
    const healthAfterEntry = async () => {
      await append(0)
      await consumer.waitForCaughtUp()
      await pass(3_600_000)
      return health(wal).ok
    }
    expect([await healthAfterEntry(), await healthAfterEntry(), await healthAfterEntry()]).toEqual([true, true, false])
    expect(wal.consumers()).toMatchObject([{ state: 'retrying', rejectionsInRow: 3, failedIndex: 3 }])

    sink.isDown = false
    expect(await healthAfterEntry()).toBe(true)
  })

  it('fails while an entry of a concurrent run waits for its turn', async () => {
    const { wal, run, append, pass } = await setup()
    await append(0, 0, 0)
    run({ concurrency: 4, ...options })
    await pass(0)
    expect([wal.consumers()[0]!.retryingKeys, health(wal).ok]).toEqual([1, false])
  })

  it('takes no empty chunk for a success', async () => {
    const { wal, append, pass } = await setup()
    const filter = ({ key }: Entry<string>) => key === 'acme'
    const consumer = wal.consumer('sender', { filter })
    consumer.seek('start')
    void consumer.run(entries => entries.length > 0 && Promise.reject(new Error('HTTP 400')), options)
    for (let round = 0; round < 3; round++) {
      await pass(60_000)
      await append(0)
      await consumer.waitForCaughtUp()
      await consumer.waitForProcessed(await wal.append('other'))
    }
    expect(health(wal).ok).toBe(false)
  })
})
