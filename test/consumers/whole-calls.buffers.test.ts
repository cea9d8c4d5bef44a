// A call succeeds or fails as a whole.

import { describe, expect, it, vi } from 'vitest'
import type { RunOptions, WalConsumer } from '../../src/common/types/consumers.js'
import type { Wal } from '../../src/common/types/log.js'
import type { Chunk } from '../../src/common/types/reading.js'
import { fill, open, range, runUntil } from '../helpers/consumers/logs.js'
import { filled } from '../helpers/consumers/runs.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { turns, until, walError } from '../helpers/waiting.js'

describe('checkpoint() during a run', () => {
  const policies: RunOptions<string>[] = [
    {},
    { onError: 'skip' },
    { onError: 'retry' },
    { concurrency: 1, onError: 'skip' },
  ]

  describe.each(policies)('with %j', options => {
    it.each<[string, (wal: Wal<string>, consumer: WalConsumer<string>) => Promise<unknown>]>([
      ['an index', (_, consumer) => consumer.checkpoint(1)],
      [
        'an index, even if the handler catches the error',
        (_, consumer) => consumer.checkpoint(1).catch(() => undefined),
      ],
      ['an index that is out of range', (_, consumer) => consumer.checkpoint(99)],
      ['an index on another handle', wal => wal.consumer('view').checkpoint(1)],
    ])('stops the run and gives nothing up for %s', async (_, checkpoint) => {
      const wal = await filled(4)
      const consumer = wal.consumer('view')
      const handler = vi.fn(() => checkpoint(wal, consumer))
      const { message } = await walError(consumer.run(handler, options), 'WAL_CONSUMER_ACTIVE')
      expect(message).toMatch(/checkpoint\(index\).*chunkMaxEntries: 1/)

      const { state, checkpointIndex, failedIndex } = wal.consumers()[0]!
      expect([handler.mock.calls.length, state, checkpointIndex, failedIndex]).toEqual([1, 'stopped', 0, undefined])
      expect(await runUntil(consumer, 4)).toEqual(range(1, 4))
    })
  })

  it.each([{}, { concurrency: 1 }])('stores only the calls that have returned, with %j', async mode => {
    const wal = await filled(3, { clock: new ManualClock() })
    const consumer = wal.consumer('view')
    const stored: number[] = []
    consumer.on('checkpoint', index => stored.push(index))
    const handler = async ({ firstIndex }: Chunk<string>) => {
      if (firstIndex < 3) return
      await consumer.checkpoint()
      await turns()
      throw new Error(`stored ${stored.at(-1)}`)
    }
    await expect(consumer.run(handler, { ...mode, chunkMaxEntries: 1 })).rejects.toThrow('stored 2')
    expect(consumer.checkpointIndex).toBe(2)
  })
})

describe('stopping a run', () => {
  it.each(['signal', 'close'])('checkpoints nothing of a chunk whose handler returns early after %s', async how => {
    const { wal } = await open()
    await wal.appendBatch(range(1, 100).map(String))
    const consumer = wal.consumer('view')
    const stop = new AbortController()
    const onError = vi.fn()
    await consumer.run(
      async () => {
        await turns(1)
        if (how === 'signal') stop.abort()
        else void consumer.close()
        await consumer.checkpoint()
      },
      { signal: stop.signal, onError },
    )
    // Outside the handler, checkpoint() must not cover the abandoned chunk either.
    if (how === 'signal') await consumer.checkpoint()
    expect(onError).not.toHaveBeenCalled()
    expect(await runUntil(wal.consumer('view'), 100)).toEqual(range(1, 100))
    await wal.close()
  })

  it('finishes and checkpoints the current chunk on stop(), without aborting the signal', async () => {
    const { wal, fs } = await open({ sync: 'never' })
    await wal.appendBatch(range(1, 6).map(String))
    const consumer = wal.consumer('view')
    const signals: AbortSignal[] = []
    const running = consumer.run(
      async (_, { signal }) => {
        signals.push(signal)
        await until(() => isStopping)
      },
      { chunkMaxEntries: 3 },
    )
    let isStopping = false
    await until(() => signals.length === 1)
    isStopping = true
    await consumer.stop()
    const { wal: reopened } = await open({}, { fs: fs.crashImage({ seed: 0 }) })
    expect(reopened.consumer('view').checkpointIndex).toBe(3)
    expect(signals.map(({ aborted }) => aborted)).toEqual([false])
    await Promise.all([running, wal.close(), reopened.close()])
  })

  it('waits for the aborted handler and does not checkpoint its chunk', async () => {
    const { wal, fs } = await open()
    await fill(wal, 3)
    const stop = new AbortController()
    let sawAbort = false
    const running = wal.consumer('view').run(
      async (_entries, { signal }) => {
        stop.abort()
        await turns(3)
        sawAbort = signal.aborted
      },
      { signal: stop.signal },
    )
    await running
    expect(sawAbort).toBe(true)
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    expect(reopened.consumer('view').checkpointIndex).toBe(0)
    await reopened.close()
  })

  it('delivers nothing if the signal is already aborted', async () => {
    const { wal } = await open()
    await fill(wal, 1)
    const handler = vi.fn()
    const consumer = wal.consumer('view')
    await expect(consumer.run(handler, { signal: AbortSignal.abort('no') })).resolves.toBeUndefined()
    await consumer.close()
    await expect(consumer.run(handler, { signal: AbortSignal.abort('no') })).resolves.toBeUndefined()
    await expect(
      wal
        .consumer('view')
        .chunks({ signal: AbortSignal.abort('no') })
        .next(),
    ).rejects.toBe('no')
    expect(handler).not.toHaveBeenCalled()
    await wal.close()
  })

  it('rejects a pending read with the abort reason and frees the name', async () => {
    const { wal } = await open()
    const stop = new AbortController()
    const next = wal.consumer('view').chunks({ signal: stop.signal }).next()
    await turns(5)
    stop.abort('enough')
    await expect(next).rejects.toBe('enough')
    const other = wal.consumer('view').chunks()
    const waiting = other.next()
    await fill(wal, 1)
    expect((await waiting).done).toBe(false)
    await wal.close()
  })

  it('cancels a backoff and redelivers the entry in the next run', async () => {
    const clock = new ManualClock()
    const { wal } = await open({}, { clock })
    await fill(wal, 1)
    const stop = new AbortController()
    const consumer = wal.consumer('view')
    const failing = () => {
      throw new Error('not now')
    }
    const running = consumer.run(failing, { onError: 'retry', signal: stop.signal })
    await until(() => clock.delays().includes(100))
    stop.abort()
    await running
    expect(consumer.checkpointIndex).toBe(0)
    expect(await runUntil(consumer, 1)).toEqual([1])
    await wal.close()
  })

  it('does not count a rejection after the abort as a failure', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    let calls = 0
    const running = consumer.run(
      (_, { signal }) =>
        new Promise((_resolve, reject) => {
          calls++
          signal.addEventListener('abort', () => reject(signal.reason))
        }),
    )
    await until(() => consumer.position !== undefined)
    await consumer.close()
    await running
    expect(calls).toBe(1)
    expect(wal.consumer('view').checkpointIndex).toBe(0)
    await wal.close()
  })

  it('lets the handler store the finished chunks while the log closes', async () => {
    const { wal, fs } = await open()
    await fill(wal, 2)
    const consumer = wal.consumer('view')
    let finish: (() => void) | undefined
    const running = consumer.run(
      async ({ firstIndex }) => {
        if (firstIndex === 1) return
        await new Promise<void>(resolve => void (finish = resolve))
        await consumer.checkpoint()
      },
      { chunkMaxEntries: 1 },
    )
    await until(() => finish !== undefined)
    const closing = wal.close()
    await turns(20)
    finish!()
    await Promise.all([closing, running])
    const { wal: reopened } = await open({}, { fs })
    expect(reopened.consumer('view').checkpointIndex).toBe(1)
    await reopened.close()
  })

  it('does not wait indefinitely for a hung handler and writes nothing after close()', async () => {
    const clock = new ManualClock()
    const { wal, fs } = await open({}, { clock })
    await fill(wal, 2)
    const consumer = wal.consumer('view')
    let finish = () => {}
    const running = consumer.run(() => new Promise<void>(resolve => void (finish = resolve)))
    await until(() => consumer.position !== undefined)
    const closing = wal.close()
    await until(() => clock.delays().includes(1000))
    clock.advance(1000)
    await closing
    const operations = fs.operations
    finish()
    await running
    await walError(consumer.checkpoint(2), 'WAL_CLOSED')
    clock.advance(1000)
    await turns(20)
    expect(fs.operations).toBe(operations)
  })

  it('does not deadlock if the handler calls close()', async () => {
    const { wal } = await open()
    await fill(wal, 2)
    const consumer = wal.consumer('view')
    await consumer.run(() => consumer.close())
    expect(wal.consumer('view').checkpointIndex).toBe(0)
    await wal.close()
  })
})

describe('seek() during a run', () => {
  it('resolves the run if the log closes before the next read', async () => {
    const { wal } = await open()
    await fill(wal, 2)
    const consumer = wal.consumer('view')
    const running = consumer.run(() => {
      void consumer.seek(1)
      void wal.close()
    })
    await expect(running).resolves.toBeUndefined()
    await wal.close()
  })

  it('skips an entry in backoff without waiting for the delay', async () => {
    const { wal } = await open({}, { clock: new ManualClock() })
    await fill(wal, 5)
    const consumer = wal.consumer('view')
    const seen: number[] = []
    const running = consumer.run(
      ([entry]) => {
        seen.push(entry!.index)
        if (entry!.index === 2) throw new Error('never')
      },
      { chunkMaxEntries: 1, onError: 'retry' },
    )
    await until(() => wal.consumers()[0]?.state === 'retrying')
    void consumer.seek(4)
    await consumer.waitForProcessed(5)
    expect(seen).toEqual([1, 2, 4, 5])
    expect(wal.consumers()[0]?.state).toBe('running')
    await consumer.close()
    await running
    await wal.close()
  })

  it('discards queued entries of a concurrent run', async () => {
    const { wal } = await open()
    await fill(wal, 30)
    const consumer = wal.consumer('view')
    const seen: number[] = []
    const running = consumer.run(
      async ([entry]) => {
        seen.push(entry!.index)
        if (seen.length === 2) void consumer.seek(29)
        await turns(1)
      },
      { concurrency: 2 },
    )
    await consumer.waitForProcessed(30)
    expect(seen).toEqual([1, 2, 29, 30])
    await consumer.close()
    await running
    await wal.close()
  })

  it('is not undone by handler calls that finish later', async () => {
    const { wal, fs } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('view')
    const inFlight: (() => void)[] = []
    const running = consumer.run(() => new Promise<void>(resolve => inFlight.push(resolve)), { concurrency: 10 })
    await until(() => inFlight.length === 10)
    void consumer.seek('start')
    for (const finish of inFlight.splice(0)) finish()
    await until(() => inFlight.length === 10)
    expect(consumer.checkpointIndex).toBe(0)
    // No entry has been reprocessed yet, so a crash must redeliver all of them.
    await consumer.checkpoint()
    const { wal: reopened } = await open({}, { fs: fs.crash({ seed: 0 }) })
    const { value } = await reopened.consumer('view')[Symbol.asyncIterator]().next()
    expect(value?.index).toBe(1)
    await reopened.close()
    for (const finish of inFlight) finish()
    // Both reject if they reach the crashed disk.
    await Promise.allSettled([running, wal.close()])
  })

  it('ignores a checkpoint or an error from a call that started before it', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const consumer = wal.consumer('view', { from: 3 })
    const seen: number[] = []
    const running = consumer.run(
      async ({ firstIndex }) => {
        if (seen.push(firstIndex) > 1) return
        void consumer.seek(1)
        await consumer.checkpoint()
        throw new Error('stale')
      },
      { chunkMaxEntries: 1 },
    )
    await consumer.waitForCaughtUp()
    await Promise.all([wal.close(), running])
    expect(seen).toEqual([3, 1, 2, 3])
  })

  it('never runs two entries of one key at once', async () => {
    const { wal } = await open()
    await wal.appendBatch(['a', 'b', 'c'], { key: 'same' })
    const consumer = wal.consumer('view')
    const inFlight: (() => void)[] = []
    const running = consumer.run(() => new Promise<void>(resolve => inFlight.push(resolve)), {
      concurrency: 3,
    })
    await until(() => inFlight.length === 1)
    void consumer.seek('start')
    await turns(20)
    expect(inFlight).toHaveLength(1)
    inFlight[0]!()
    await until(() => inFlight.length === 2)
    const stopping = consumer.stop()
    inFlight[1]!()
    await Promise.all([stopping, running])
    expect(consumer.checkpointIndex).toBe(1)
    await wal.close()
  })
})

describe('iterating a consumer', () => {
  it('drops buffered entries when the consumer or the log closes', async () => {
    const { wal } = await open()
    await fill(wal, 5)
    const closed = wal.consumer('closed')
    const [own, others] = [closed[Symbol.asyncIterator](), wal.consumer('open')[Symbol.asyncIterator]()]
    await Promise.all([own.next(), others.next()])
    await closed.close()
    await walError(own.next(), 'WAL_CLOSED')
    await wal.close()
    expect(await others.next()).toEqual({ value: undefined, done: true })
  })

  it('drops buffered entries that are truncated and delivers their replacements', async () => {
    const { wal } = await open()
    await fill(wal, 6)
    const consumer = wal.consumer('view')
    const seen: string[] = []
    for await (const { index, data } of consumer) {
      seen.push(data)
      if (data === 'e2') {
        await wal.truncateAfter(4)
        await wal.appendBatch(['new 5', 'new 6'])
      }
      if (index === 6) break
    }
    expect(seen).toEqual([...range(1, 4).map(index => `e${index}`), 'new 5', 'new 6'])
    await consumer.checkpoint(6)
    const next = consumer[Symbol.asyncIterator]().next()
    await wal.append('new 7')
    expect((await next).value?.data).toBe('new 7')
    await wal.close()
  })

  it('fails if a delivered entry is truncated', async () => {
    const { wal } = await open()
    await fill(wal, 6)
    const entries = wal.consumer('view')[Symbol.asyncIterator]()
    for (let i = 0; i < 3; i++) await entries.next()
    await wal.truncateAfter(2)
    expect(await walError(entries.next(), 'WAL_TRUNCATED')).toMatchObject({
      lost: 'after',
      firstIndex: 3,
      lastIndex: 3,
    })
    await wal.close()
  })
})
