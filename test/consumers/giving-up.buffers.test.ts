// Only the user's options give entries up. See also max-age.test.ts and dead-letters.test.ts.

import { describe, expect, it } from 'vitest'
import { json } from '../../src/codec/encodings/encoding.js'
import type { RunOptions } from '../../src/common/types/consumers.js'
import type { Entry } from '../../src/common/types/entries.js'
import type { Chunk } from '../../src/common/types/reading.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { fill, indexes, open, range, runUntil } from '../helpers/consumers/logs.js'
import { filled, keep, recordingLogger, start } from '../helpers/consumers/runs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { VirtualClock } from '../helpers/virtual-clock.js'
import { turns, until, walError } from '../helpers/waiting.js'

/** Starts a run over five entries. The handler throws for entries that match `fails`. */
async function setup(fails: (index: number, call: number) => boolean, options: RunOptions<string> = {}) {
  const clock = new ManualClock()
  const { wal } = await open({}, { clock })
  await fill(wal, 5)
  const consumer = wal.consumer('view')
  const calls: number[][] = []
  const handler = async (entries: Chunk<string>) => {
    calls.push(indexes(entries))
    await turns(1)
    const bad = entries.find(({ index }) => fails(index, calls.length))
    if (bad) throw new Error(`no ${bad.index}`)
  }
  const skipped: number[] = []
  consumer.on('skip', ({ index }) => skipped.push(index))
  return { wal, clock, consumer, calls, skipped, running: consumer.run(handler, options) }
}

describe('a handler that fails', () => {
  it('stops the run with its error, and is not called again', async () => {
    const { wal, consumer, calls, running } = await setup(index => index === 3)
    await expect(running).rejects.toThrow('no 3')
    expect(calls).toEqual([range(1, 5)])
    expect(await runUntil(consumer, 5)).toEqual(range(1, 5))
    await wal.close()
  })

  it('continues if both halves of the chunk succeed', async () => {
    const { wal, consumer, calls } = await setup((_, call) => call === 1, { onError: 'skip' })
    await consumer.waitForProcessed(5)
    expect(calls).toEqual([range(1, 5), [1, 2, 3], [4, 5]])
    await wal.close()
  })

  it('logs the error of a chunk whose entries then succeed individually', async () => {
    const { logger, lines } = fakeLogger()
    const { wal } = await open({ logger })
    await fill(wal, 2)
    const err = new Error('too many rows')
    const consumer = wal.consumer('view')
    const running = consumer.run(({ length }) => length > 1 && Promise.reject(err), { onError: 'skip' })
    await consumer.waitForCaughtUp()
    await Promise.all([wal.close(), running])
    expect(lines).toContainEqual(expect.objectContaining({ level: 'info', err, firstIndex: 1, lastIndex: 2 }))
  })

  it('skips only the entries that fail, and reports them', async () => {
    const { wal, consumer, skipped } = await setup(index => index % 2 === 0, { onError: 'skip' })
    await consumer.waitForProcessed(5)
    await turns(1)
    expect(skipped).toEqual([2, 4])
    await wal.close()
  })

  it('is retried with exponential backoff up to the attempt limit', async () => {
    const retry = { attempts: 4, minDelayMs: 13, maxDelayMs: 33 }
    const { clock, wal, calls, running } = await setup(index => index === 1, {
      onError: 'retry',
      retry,
      chunkMaxEntries: 1,
    })
    const delays: number[] = []
    for (const tries of [1, 2, 3]) {
      await until(() => calls.length === tries && clock.delays().some(ms => [13, 26, 33].includes(ms)))
      delays.push(clock.delays().find(ms => [13, 26, 33].includes(ms))!)
      clock.advance(delays.at(-1)!)
    }
    await expect(running).rejects.toThrow('no 1')
    expect(delays).toEqual([13, 26, 33])
    expect(calls).toEqual([[1], [1], [1], [1]])
    await wal.close()
  })

  it('is passed to an onError function with the entries', async () => {
    const failures: [string, number][] = []
    let tries = 0
    const onError: RunOptions<string>['onError'] = async (error, entries) => {
      if (entries.length > 1) return 'skip'
      const entry = entries[0]!
      failures.push([(error as Error).message, entry.index])
      if (entry.index === 2) return 'skip'
      return tries++ === 0 ? 'retry' : 'stop'
    }
    const { clock, wal, calls, skipped, running } = await setup(index => index === 2 || index === 4, { onError })
    await until(() => clock.delays().includes(100))
    clock.advance(100)
    await expect(running).rejects.toThrow('no 4')
    expect(failures).toEqual([
      ['no 2', 2],
      ['no 4', 4],
      ['no 4', 4],
    ])
    expect(skipped).toEqual([2])
    expect(calls.at(-1)).toEqual([4])
    await wal.close()
  })

  it('stops the run if onError throws or returns an invalid decision', async () => {
    const broken = await setup(() => true, { onError: () => Promise.reject(new Error('onError failed')) })
    await expect(broken.running).rejects.toThrow('onError failed')
    await broken.wal.close()
    const silent = await setup(() => true, { onError: () => undefined as never })
    await expect(silent.running).rejects.toThrow('got undefined')
    await silent.wal.close()
  })

  it('lets onError append to another log before skipping', async () => {
    const { wal } = await open()
    const { wal: dead } = await open({}, { fs: new SimulatedFileSystem() })
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    const running = consumer.run(
      entries => {
        if (entries.some(({ index }) => index === 2)) throw new Error('poison')
      },
      {
        onError: async (_error, entries) => {
          if (entries.length === 1) await dead.append(`${entries[0]!.index}: ${entries[0]!.data}`)
          return 'skip' as const
        },
      },
    )
    await consumer.waitForProcessed(3)
    expect(dead.getSync(1).data).toBe('2: e2')
    expect(dead.lastIndex).toBe(1)
    await Promise.all([wal.close(), dead.close()])
    await running
  })

  it('does not affect the log or other consumers', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const bad = wal.consumer('bad').run(() => {
      throw new Error('bad')
    })
    expect(await runUntil(wal.consumer('good'), 3)).toEqual([1, 2, 3])
    await expect(bad).rejects.toThrow('bad')
    await wal.append('e4')
    expect(wal.status).toBe('open')
    await wal.close()
  })
})

describe('onError', () => {
  it('receives the whole chunk, and then each part with its own attempt number', async () => {
    const asked: unknown[] = []
    const onError: RunOptions<string>['onError'] = (_, entries, { attempt, canSplit }) => {
      asked.push([entries.map(({ index }) => index), attempt, canSplit])
      return attempt === 1 ? 'retry' : 'skip'
    }
    await start(await filled(2, { clock: new VirtualClock() }), { onError }, chunk => chunk.includes(2)).caughtUp()
    expect(asked).toEqual([
      [[1, 2], 1, true],
      [[1, 2], 2, true],
      [[2], 1, undefined],
      [[2], 2, undefined],
    ])
  })

  it.each([
    ['a value', 'split' as const],
    ['the result of a function', () => 'split' as const],
  ])("halves a chunk and retries a single entry with 'split' as %s", async (_, onError) => {
    const calls: number[][] = []
    const fails = (chunk: number[]) => calls.push(chunk) < 5 && chunk.includes(2)
    await start(await filled(2, { clock: new VirtualClock() }), { onError }, fails).caughtUp()
    expect(calls).toEqual([[1, 2], [1], [2], [2], [2]])
  })

  it("applies retry.attempts to an entry that 'split' cannot halve", async () => {
    const wal = await filled(4, { clock: new VirtualClock() })
    const { running } = start(wal, { onError: 'split', retry: { attempts: 2 } }, chunk => chunk.includes(3))
    await expect(running).rejects.toThrow()
    expect(wal.consumers()).toMatchObject([{ checkpointIndex: 2, failedIndex: 3 }])
  })

  it('can split a chunk and stop at the single batch that fails', async () => {
    const wal = await filled(2)
    await wal.appendBatch(['a', 'b', 'c'])
    await wal.append('d')
    const onError: RunOptions<string>['onError'] = (_error, _entries, { canSplit }) => (canSplit ? 'split' : 'stop')
    await expect(start(wal, { onError, wholeBatches: true }, chunk => chunk.includes(4)).running).rejects.toThrow()
    expect(wal.consumers()).toMatchObject([{ checkpointIndex: 2, failedIndex: 3 }])
  })
})

describe('the error policy', () => {
  it('passes the attempt number and the first failure time to onError', async () => {
    const clock = new ManualClock()
    const { wal } = await open({}, { clock })
    await fill(wal, 1)
    const attempts: { attempt: number; firstFailedAt: number }[] = []
    const began = clock.now()
    const running = wal.consumer('a').run(
      () => {
        throw new Error('no')
      },
      {
        retry: { minDelayMs: 13 },
        onError: (_, __, failed) => {
          attempts.push(failed)
          return failed.attempt < 3 ? 'retry' : 'stop'
        },
      },
    )
    running.catch(() => undefined)
    for (const delay of [13, 26]) {
      await until(() => clock.delays().includes(delay))
      clock.advance(delay)
    }
    await expect(running).rejects.toThrow('no')
    expect(attempts).toEqual([1, 2, 3].map(attempt => ({ attempt, firstFailedAt: began })))
    await wal.close()
  })

  it.each([
    ['skip', { whenExhausted: 'skip' as const }, 'entry skipped'],
    ['deadLetter', {}, 'entry dead-lettered'],
  ])('emits and logs %s after the last attempt', async (event, last, line) => {
    const clock = new ManualClock()
    const { lines, logger } = recordingLogger()
    const { wal } = await open({ logger }, { clock })
    const { wal: dead } = await open({ sync: 'never' }, { fs: new SimulatedFileSystem() })
    await fill(wal, 3)
    const consumer = wal.consumer('a')
    const events: object[] = []
    consumer.on('retry', ({ index }) => events.push(['retry', index]))
    consumer.on('skip', ({ index }) => events.push(['skip', index]))
    consumer.on('deadLetter', ({ index }) => events.push(['deadLetter', index]))
    const stop = new AbortController()
    const running = consumer.run(
      entries => {
        if (entries.some(({ index }) => index === 2)) throw new Error('no 2')
      },
      { retry: { attempts: 2, minDelayMs: 13, ...last }, deadLetter: dead, signal: stop.signal, chunkMaxEntries: 1 },
    )
    await until(() => clock.delays().includes(13))
    expect(wal.consumers()[0]).toMatchObject({ state: 'retrying', error: { message: 'no 2' }, since: clock.now() })
    clock.advance(13)
    await consumer.waitForProcessed(3)
    expect(wal.consumers()[0]).toMatchObject({ state: 'running' })
    await turns(2)
    expect(events).toEqual([
      ['retry', 2],
      [event, 2],
    ])
    expect(lines.filter(each => /^warn: (entry|consumer handler)/.test(each))).toEqual([
      'warn: consumer handler failed, retrying',
      `warn: ${line}`,
    ])
    expect(dead.durableIndex).toBe(event === 'deadLetter' ? 1 : 0)
    stop.abort()
    await running
    expect(wal.consumers()[0]).toMatchObject({ state: 'idle' })
    await Promise.all([wal.close(), dead.close()])
  })

  it('stores a dead letter before advancing, and stops the run if that fails', async () => {
    const { wal } = await open()
    await fill(wal, 2)
    const consumer = wal.consumer('a')
    const seen: number[] = []
    const deadLetter = async ({ index }: Entry<unknown>) => {
      await turns(3)
      seen.push(consumer.checkpointIndex)
      if (index === 2) throw new Error('no room')
    }
    const fail = () => Promise.reject(new Error('no'))
    const error = await consumer.run(fail, { deadLetter }).catch(error => error)
    expect(error).toBeInstanceOf(AggregateError)
    expect(error.errors.map(({ message }: Error) => message)).toEqual(['no room', 'no'])
    expect(error.message).toContain('no room')
    expect([seen, consumer.checkpointIndex]).toEqual([[0, 1], 1])
    await wal.close()
  })

  it('rejects with the error code of the dead-letter log', async () => {
    const { wal } = await open()
    const { wal: dead } = await open({}, { fs: new SimulatedFileSystem() })
    await fill(wal, 1)
    await dead.close()
    const poison = new Error('poison')
    const running = wal.consumer('a').run(() => Promise.reject(poison), { deadLetter: dead })
    const errors = [expect.objectContaining({ code: 'WAL_CLOSED' }), poison]
    await expect(running).rejects.toMatchObject({ code: 'WAL_CLOSED', errors })
    await wal.close()
  })

  it("rejects 'dead-letter' without a destination", async () => {
    const { wal } = await open()
    await walError(
      wal.consumer('a').run(() => {}, { onError: 'dead-letter' }),
      'WAL_INVALID_OPTION',
    )
    await walError(
      wal.consumer('a').run(() => {}, { retry: { whenExhausted: 'dead-letter' } }),
      'WAL_INVALID_OPTION',
    )
    await wal.close()
  })

  it('rejects the source log as its own dead-letter log', async () => {
    const { wal } = await open()
    const error = await walError(
      wal.consumer('a').run(() => undefined, { deadLetter: wal }),
      'WAL_INVALID_OPTION',
    )
    expect(error.message).toContain('another log')
    await wal.close()
  })

  it('shortens each delay by a random fraction with jitter', async () => {
    const clock = new ManualClock()
    const { wal } = await open({}, { clock })
    await fill(wal, 1)
    const consumer = wal.consumer('a')
    const delays: number[] = []
    consumer.on('retry', ({ delayMs }) => delays.push(delayMs))
    const retry = { attempts: 50, minDelayMs: 1000, maxDelayMs: 1000, jitter: 0.5 }
    const running = consumer.run(() => Promise.reject(new Error('no')), { retry })
    running.catch(() => undefined)
    for (let i = 1; i < 50; i++) {
      await until(() => delays.length === i)
      clock.advance(1000)
    }
    await expect(running).rejects.toThrow('no')
    expect(Math.min(...delays)).toBeGreaterThanOrEqual(500)
    expect(Math.max(...delays)).toBeLessThanOrEqual(1000)
    expect(new Set(delays).size).toBeGreaterThan(40)
    await wal.close()
  })
})

describe('maxRejectionsInRow', () => {
  it.each([{}, { concurrency: 4 }])('allows ten skips and then one per maxDelayMs, with %j', async mode => {
    const clock = new ManualClock()
    const wal = await filled(14, { clock })
    let isBroken = true
    const { consumer, caughtUp } = start(wal, { ...mode, onError: 'skip' }, () => isBroken)
    let skips = 0
    consumer.on('skip', () => skips++)
    await until(() => wal.consumers()[0]!.state === 'retrying')
    await turns(20)
    expect(skips).toBe(10)

    clock.advance(10_000)
    await turns(20)
    expect(skips).toBe(11)

    isBroken = false
    clock.advance(10_000)
    await caughtUp()
    expect(skips).toBe(11)
  })

  it('starts counting again after a successful call', async () => {
    const run = start(
      await filled(9),
      { onError: 'skip', maxRejectionsInRow: 2, chunkMaxEntries: 1 },
      ([i]) => i! % 3 > 0,
    )
    await run.caughtUp()
    expect(run.delays).toEqual([])
  })

  it('is turned off by Infinity', async () => {
    const run = start(await filled(30), { onError: 'skip', maxRejectionsInRow: Infinity }, () => true)
    await run.caughtUp()
    expect(run.delays).toEqual([])
  })

  it('does not count entries that cannot be decoded', async () => {
    const upcast = (): string => {
      throw new Error('undecodable')
    }
    const wal = keep(await openLog(undefined, { encoding: json<string>({ upcast }), clock: new ManualClock() }))
    await wal.appendBatch(Array(30).fill('e'))
    await start(wal, { onError: 'skip' }).caughtUp()
  })
})

describe('a handler whose append is rejected by the source log', () => {
  const options: [string, RunOptions<string>][] = [
    ['skip', { onError: 'skip' }],
    ['skip with single-entry chunks', { onError: 'skip', chunkMaxEntries: 1 }],
    ['skip with concurrency', { onError: 'skip', concurrency: 2 }],
    ['dead-letter', { deadLetter: async () => {} }],
    ['an onError function', { onError: () => 'skip' }],
  ]

  it.each(options)('loses no entry to %s while the log closes', async (_, running) => {
    const { wal, fs } = await open()
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    let finish = () => {}
    const inFlight = new Promise<void>(resolve => void (finish = resolve))
    const run = consumer.run(() => inFlight.then(() => wal.append('result')), running)
    await until(() => wal.consumers()[0]?.active === true)
    await turns(5)
    const closing = wal.close()
    finish()
    await Promise.all([closing, run])
    const { wal: reopened } = await open({}, { fs })
    expect(await runUntil(reopened.consumer('view'), 3)).toEqual([1, 2, 3])
    await reopened.close()
  })

  it.each(options)('loses no entry to %s after the log fails', async (_, running) => {
    const { wal, fs } = await open({ dsync: false })
    await fill(wal, 3)
    fs.failNth(1, { filter: ({ kind, path }) => kind === 'sync' && !path.includes('consumers') })
    const consumer = wal.consumer('view')
    await walError(
      consumer.run(() => wal.append('result'), running),
      'WAL_FAILED',
    )
    expect(consumer.checkpointIndex).toBe(0)
    await wal.close()
  })
})
