// A budget must be free again after every outcome. A leak shows only in a process that has run for long, so each test
// spends the whole budget on one outcome, and then makes an ordinary call.
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { WalError } from '../../src/common/errors.js'
import { internalsOf } from '../../src/common/internals.js'
import { type QueuedCall, StartQueue } from '../../src/extensions/calls/start-queue.js'
import { Requests } from '../../src/extensions/shared/requests.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { ReadSide } from '../../src/file-backend/reading/read-side.js'
import type { Socket } from '../../src/file-system/local-socket.js'
import type { Wal } from '../../src/index.js'
import { AtomicAppender, type AtomicLog, localAtomicLog } from '../../src/streams/atomic/atomic-appender.js'
import { send } from '../helpers/atomic-writes.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { closeAfterEach, type LogOptions, openLog } from '../helpers/open-log.js'
import { useTuning } from '../helpers/use-tuning.js'
import { rejection, turns, until } from '../helpers/waiting.js'

const MIB = 1 << 20
/** Exceeds each limit of 64 MiB by itself. Nothing reads or copies it, so it takes no memory. */
const HUGE = Buffer.allocUnsafeSlow(65 * MIB)
const FAILURE = new Error('simulated')
const fail = () => Promise.reject(FAILURE)
const outcomeOf = (call: Promise<unknown>) =>
  call.then(
    () => 'ok',
    error => error.code,
  )

const track = closeAfterEach()
async function open(options: LogOptions = {}) {
  const fs = new SimulatedFileSystem()
  const wal = track(await openLog(fs, { reserveBytes: 0, readCacheBytes: 0, logger: fakeLogger().logger, ...options }))
  const failReads = () => fs.failNth(1, { sticky: true, filter: ({ kind }) => kind === 'read' })
  return { fs, wal, failReads }
}

describe('atomicWritable()', () => {
  const stored = async () => ({ firstIndex: 1, lastIndex: 1 })
  const conflict = () =>
    Promise.reject(new WalError('WAL_WRONG_EXPECTED_VERSION', 'in use', { key: 'k', expected: 0, actual: 2 }))
  const interrupt: AtomicLog['onEnd'] = listener => {
    listener(FAILURE)
    return () => undefined
  }

  it.each<[string, Partial<AtomicLog>, WalError?]>([
    ['is stored', { appendIfUnused: stored }],
    ['is invalid', {}, new WalError('WAL_INVALID_ENTRY', 'invalid')],
    ['is too large for the log', {}],
    ['has a key that is in use', { appendIfUnused: conflict }],
    ['cannot be written', { appendIfUnused: fail }],
    ['cannot be synced', { appendIfUnused: stored, settled: fail }],
    ['is truncated', { appendIfUnused: stored, onEnd: interrupt }],
  ])('frees the memory of an input that %s', async (_, behavior, refusal) => {
    const { wal } = await open()
    await wal.append('x')
    const log = localAtomicLog(internalsOf(wal)!.log as never)
    const appender = new AtomicAppender({ ...log, ...behavior })
    const attempt = () => outcomeOf(appender.append('k', { payloads: [HUGE], parsedBytes: 0, refusal }))

    const [first, overlapping] = await Promise.all([attempt(), attempt()])
    expect([first === overlapping, overlapping]).toEqual([false, 'WAL_OVERLOADED'])
    expect(await attempt()).toBe(first)
  })

  it.each(['duplicate 1-1', 422, 'WAL_IO'])('frees the slot of a comparison that ends with %s', async outcome => {
    const { fs, wal, failReads } = await open()
    await send(wal, 'k', ['same'])
    if (outcome === 'WAL_IO') failReads()
    const retries = Array.from({ length: 20 }, () => send(wal, 'k', [outcome === 422 ? 'else' : 'same']))
    expect(new Set(await Promise.all(retries))).toEqual(new Set([outcome]))

    fs.clearFaults()
    expect(await send(wal, 'k', ['same'])).toBe('duplicate 1-1')
    expect(wal.stats().cursors).toBe(0)
  })
})

describe('the write queue', () => {
  const DATA = 'x'.repeat(2000)

  it.each<[string, (wal: Wal<string>, fs: SimulatedFileSystem) => Promise<unknown>]>([
    ['a commit', wal => wal.append(DATA)],
    ['a conflict', wal => rejection(wal.append(DATA, { key: 'k', expectedVersion: 9 }))],
    ['a batch whose last entry is invalid', wal => rejection(wal.appendBatch([DATA, 1 as never]))],
    [
      'a duplicate',
      wal => Promise.allSettled([1, 1].map(n => wal.append(DATA, { producer: { id: 'p', sequence: n } }))),
    ],
    ['a truncation', wal => Promise.allSettled([wal.append(DATA), wal.truncateAfter(0)])],
    ['a reset', wal => Promise.allSettled([wal.append(DATA), wal.reset(10)])],
    [
      'an abort',
      wal => {
        const stop = new AbortController()
        return Promise.allSettled([wal.append(DATA, { signal: stop.signal }), stop.abort()])
      },
    ],
    [
      'a full disk',
      (wal, fs) => {
        fs.failNth(1, { error: 'ENOSPC', filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal') })
        return wal.append(DATA)
      },
    ],
  ])('is empty after %s', async (_, act) => {
    const { fs, wal } = await open({ highWaterMark: 1000 })
    await act(wal, fs)
    await wal.sync()
    expect(wal.stats().pendingBytes).toBe(0)
  })
})

describe('a replay', () => {
  useTuning({ windowBytes: 4096, firstWindowBytes: 4096 })

  it.each(['ends', 'is left', 'is aborted', 'cannot read', 'has a filter that throws', 'is overtaken', 'is truncated'])(
    'frees its read windows if it %s',
    async outcome => {
      const { fs, wal, failReads } = await open()
      for (let index = 1; index <= 20; index++) await wal.append('x'.repeat(1500))
      const reads = vi.spyOn(ReadSide.prototype, 'readWindow')
      onTestFinished(() => reads.mockRestore())
      const usedBytes = () => (reads.mock.contexts[0] as ReadSide).windowBytes

      const stop = new AbortController()
      const filter = ({ index }: { index: number }) => {
        if (index === 10 && outcome === 'has a filter that throws') throw FAILURE
        return true
      }
      let usedMidway = 0
      const read = async () => {
        for await (const { index } of wal.replay({ signal: stop.signal, filter })) {
          if (index !== 5) continue
          usedMidway = usedBytes()
          if (outcome === 'is left') break
          if (outcome === 'is aborted') stop.abort()
          if (outcome === 'cannot read') failReads()
          if (outcome === 'is overtaken') await wal.truncateBefore(19)
          if (outcome === 'is truncated') await wal.truncateAfter(1)
        }
      }
      expect((await outcomeOf(read())) === 'ok').toBe(outcome === 'ends' || outcome === 'is left')
      fs.clearFaults()
      await turns()
      expect(usedMidway).toBeGreaterThan(0)
      expect([usedBytes(), wal.stats().cursors]).toEqual([0, 0])
    },
  )
})

describe('a run with concurrency', () => {
  it.each(['succeeds', 'skip', 'dead-letter'] as const)('frees the only slot for retries: %s', async outcome => {
    const { wal } = await open()
    for (const key of ['a', 'b', 'c']) await wal.append('x', { key })
    const consumer = wal.consumer('worker')
    const whenExhausted = outcome === 'succeeds' ? 'stop' : outcome
    const attempts = [0, 0, 0]
    const isLastAttempt = (index: number) => ++attempts[index - 1]! === 3
    const running = consumer.run(([entry]) => (isLastAttempt(entry!.index) && outcome === 'succeeds') || fail(), {
      concurrency: 2,
      onError: 'retry',
      retry: { attempts: 3, minDelayMs: 1, maxDelayMs: 1, whenExhausted },
      ...(outcome === 'dead-letter' && { deadLetter: async () => undefined }),
    })
    await Promise.race([consumer.waitForCaughtUp(), running])
    expect(attempts).toEqual([3, 3, 3])
  })
})

describe('the client of a shared log', () => {
  function setUp(timeoutMs = 600_000) {
    const requests = new Requests('/log', timeoutMs)
    const stop = new AbortController()
    const socket = { writable: true, on: () => undefined, write: () => true } as unknown as Socket
    return {
      requests,
      stop,
      connect: () => requests.connected(socket, 16 * MIB, 0),
      append: async (payload: Buffer, signal?: AbortSignal) =>
        requests.send(
          { op: 'append', entries: [], producer: { id: 'p', sequence: '1' } },
          { payloads: [payload], signal },
        ),
    }
  }
  type Outcome = [string, (client: ReturnType<typeof setUp>) => unknown]

  it.each<Outcome>([
    ['is aborted', ({ stop }) => stop.abort()],
    ['times out', () => undefined],
    ['is too large for the owner', ({ connect }) => connect()],
    ['is canceled with its producer', ({ requests }) => requests.cancel('p', FAILURE)],
    ['finds no owner', ({ requests }) => requests.rejectUnsent(FAILURE)],
  ])('frees the queue of a request that %s', async (_, end) => {
    const client = setUp(1)
    const ended = rejection(client.append(HUGE, client.stop.signal))
    expect(await outcomeOf(client.append(HUGE))).toBe('WAL_BACKPRESSURE')
    end(client)
    await ended
    expect(await outcomeOf(client.append(HUGE))).not.toBe('WAL_BACKPRESSURE')
  })

  it.each<Outcome>([
    ['succeeds', ({ requests }) => requests.answer({ id: 1 })],
    ['is refused', ({ requests }) => requests.answer({ id: 1, error: { name: 'Error', message: 'no' } })],
    [
      'is answered after its abort',
      ({ requests, stop }) => {
        stop.abort()
        requests.answer({ id: 1 })
      },
    ],
    [
      'loses its owner',
      ({ requests, connect }) => {
        requests.disconnected(false)
        connect()
      },
    ],
    [
      'is answered by the next owner',
      async ({ requests, connect }) => {
        requests.disconnected(true)
        connect()
        await turns()
        requests.answer({ id: 1 })
      },
    ],
  ])('frees the window of a request that %s', async (_, end) => {
    const client = setUp()
    const { requests } = client
    client.connect()
    const ended = outcomeOf(client.append(Buffer.alloc(4 * MIB), client.stop.signal))
    const next = requests.send({ op: 'firstLiveIndex' })
    await turns()
    // The answer to a request that was not sent is ignored.
    requests.answer({ id: 2, value: 'sent too early' })

    await end(client)
    await ended
    await turns()
    requests.answer({ id: 2, value: 'sent' })
    requests.rejectUnsent(FAILURE)
    expect(await next).toBe('sent')
  })
})

describe('the owner of a shared log', () => {
  it.each(['starts', 'has waited too long', 'is abandoned'])('frees the queue of a call that %s', async outcome => {
    const call = (bytes = 1, startBy = Infinity): QueuedCall => ({ bytes, startBy, next: undefined })
    const huge = call(HUGE.length, outcome === 'has waited too long' ? -1 : Infinity)
    const [start, refuse] = [vi.fn(), vi.fn()]
    const mayStart = (asked: QueuedCall) => asked !== huge || outcome !== 'is abandoned'
    const queue = new StartQueue({ maxRunning: 1, mayStart, start, refuse })
    for (const each of [call(), huge, call()]) queue.add(each)
    expect(refuse).toHaveBeenCalledOnce()

    queue.dropRefused()
    queue.release()
    await until(() => start.mock.calls.length + refuse.mock.calls.length === 3)
    refuse.mockClear()
    queue.add(call())
    expect(refuse).not.toHaveBeenCalled()
  })
})
