import { execFileSync } from 'node:child_process'
import { closeSync, constants, open, openSync, rmSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import threads, { type Worker as Thread, type WorkerOptions } from 'node:worker_threads'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import type { WalOptions } from '../../src/core/types.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { until, walError } from '../helpers/waiting.js'

/** Size of the libuv thread pool. */
const POOL_THREADS = Number(process.env['UV_THREADPOOL_SIZE'] ?? 4)

const { Worker } = threads
/** Workers started during the current test. */
const workers: Thread[] = []
const ended = new Set<Thread>()
/** For the next worker: an error for its constructor to throw, and code to run before its program. */
const next = { startError: undefined as Error | undefined, prelude: '' }

class Observed extends Worker {
  constructor(program: string | URL, options?: WorkerOptions) {
    if (next.startError !== undefined) throw next.startError
    super(`${next.prelude};${program}`, options)
    workers.push(this)
    this.once('exit', () => ended.add(this))
  }
}

/** Replaces the Worker class, also for modules that are already loaded. */
function installWorker(worker: typeof Worker): void {
  Object.assign(threads, { Worker: worker })
  syncBuiltinESMExports()
}
beforeAll(() => installWorker(Observed))
afterAll(() => installWorker(Worker))

let root: string
beforeEach(() => {
  root = tempDirectory('thread')
  workers.length = 0
  ended.clear()
})
afterEach(() => {
  next.startError = undefined
  next.prelude = ''
  rmSync(root, { recursive: true })
})

function openHere(name: string, options: WalOptions = { writerThread: true }): Promise<BytesWal> {
  return openBytes(join(root, name), { segmentMaxBytes: 20_000, ...options })
}

/** Blocks every pool thread on opening a FIFO, until the returned function is called. */
function blockPool(): () => Promise<void> {
  const pipe = join(root, 'pipe')
  execFileSync('mkfifo', [pipe])
  const opened = Array.from(
    { length: POOL_THREADS },
    () =>
      new Promise<void>((resolve, reject) => {
        open(pipe, 'r', (error, fd) => {
          if (error) return reject(error)
          closeSync(fd)
          resolve()
        })
      }),
  )
  return async () => {
    const writer = openSync(pipe, constants.O_RDWR | constants.O_NONBLOCK)
    await Promise.all(opened)
    closeSync(writer)
  }
}

/** Runs every write operation except close(). */
async function useAll(wal: BytesWal): Promise<void> {
  for (let n = 0; n < 20; n++) await wal.append(`one by one ${n}`)
  await wal.appendBatch(Array.from({ length: 100 }, (_, n) => `${n}`.repeat(100)))
  await wal.rotate()
  await wal.appendBatch([Buffer.alloc(3_000_000, 'x'), 'large'])
  await wal.truncateAfter(wal.lastIndex - 1)
  await wal.append('another end')
  await wal.truncateBefore(30)
  await wal.reset(wal.lastIndex + 10)
  await wal.append('next')
  await wal.sync()
}

const isWindows = process.platform === 'win32'

describe.skipIf(isWindows)('a saturated libuv thread pool', () => {
  test.each<WalOptions>([{}, { format: 'ndjson' }, { sync: { intervalMs: 5 } }, { sync: 'never' }])(
    'does not stall a log with a writer thread: %o',
    async options => {
      const wal = await openHere('log', { ...options, writerThread: true })
      const release = blockPool()
      try {
        await useAll(wal)
        expect(wal.durableIndex).toBe(wal.lastIndex)
      } finally {
        await release()
      }
      await wal.close()
      await using again = await openHere('log', {})
      expect(again.recoveryReport.clean).toBe(true)
      expect(String((await again.get(again.lastIndex)).data)).toBe('next')
    },
  )

  test('stalls a log without a writer thread (negative control)', async () => {
    const stalled = await openHere('stalled', {})
    const wal = await openHere('log')
    const release = blockPool()
    let isDone = false
    const append = stalled.append('waits').then(() => (isDone = true))
    for (let n = 0; n < 50; n++) await wal.append('does not')
    expect(isDone).toBe(false)
    await release()
    await append
    await stalled.close()
    await wal.close()
  })
})

describe('the writer thread', () => {
  test('is shared by all logs, stops with the last one and restarts on demand', async () => {
    const plain = await openHere('plain', {})
    expect(workers).toHaveLength(0)
    const logs = await Promise.all(['a', 'b', 'c'].map(name => openHere(name)))
    expect(workers).toHaveLength(1)
    await Promise.all(logs.map(useAll))
    for (const wal of logs) {
      expect(ended.size).toBe(0)
      await wal.close()
    }
    expect(ended.size).toBe(1)
    const again = await openHere('a')
    expect(workers).toHaveLength(2)
    expect(String((await again.get(again.lastIndex)).data)).toBe('next')
    await again.close()
    await plain.close()
    expect(ended.size).toBe(2)
  })

  test('uses a second thread for fsync if appends do not wait for it', async () => {
    const wal = await openHere('a', { writerThread: true, sync: { intervalMs: 1 } })
    const other = await openHere('b', { writerThread: true, sync: 'never' })
    expect(workers).toHaveLength(2)
    await Promise.all([useAll(wal), useAll(other)])
    await wal.close()
    await other.close()
    expect(ended.size).toBe(2)
  })

  test('stops if openWal() fails', async () => {
    await (await openHere('a', { format: 'ndjson' })).close()
    await walError(openHere('a', { format: 'binary', writerThread: true }), 'WAL_MISMATCH')
    expect([workers.length, ended.size]).toEqual([1, 1])
    await (await openHere('a', {})).close()
  })

  test('fails openWal() and releases the lock if it cannot start', async () => {
    const startError = new Error('no threads today')
    next.startError = startError
    const error = await walError(openHere('a'), 'WAL_IO')
    expect(error.message).toContain('no threads today')
    expect(error.cause).toBe(startError)
    next.startError = undefined
    await using wal = await openHere('a')
    expect(await wal.append('after all')).toBe(1)
  })

  test.each([
    ['exits at startup', 'process.exit(7)', /exited during startup/],
    ['throws at startup', "throw new Error('not in here')", /not in here/],
    [
      'has a separate descriptor table',
      "require('fs').fstatSync = () => { throw Object.assign(new Error('EBADF: bad file descriptor'), { code: 'EBADF' }) }",
      /do not share file descriptors/,
    ],
  ])('fails openWal() and stops if it %s', async (_how, prelude, message) => {
    next.prelude = prelude
    expect((await walError(openHere('a'), 'WAL_IO')).message).toMatch(message)
    expect([workers.length, ended.size]).toEqual([1, 1])
    next.prelude = ''
    await using wal = await openHere('a')
    expect(await wal.append('after all')).toBe(1)
  })

  test('fails the log without losing acknowledged entries if it dies during a write', async () => {
    const wal = await openHere('log')
    const other = await openHere('other')
    await wal.append('acknowledged')
    const large = wal.appendBatch(Array.from({ length: 60 }, () => Buffer.alloc(1_000_000, 'x')))
    const next = wal.append('next')
    const failures = Promise.all([walError(large, 'WAL_FAILED'), walError(next, 'WAL_FAILED')])
    await new Promise(resolve => setImmediate(() => setImmediate(resolve)))
    await workers[0]!.terminate()
    expect((await failures)[0].cause).toMatchObject({ message: 'The writer thread has ended' })
    expect(wal.status).toBe('failed')
    await wal.close()

    // The other log fails at its next write and can still close its files.
    await walError(other.append('too late'), 'WAL_FAILED')
    await other.close()

    const again = await openHere('log')
    expect(workers).toHaveLength(2)
    expect(again.lastIndex).toBe(1)
    expect(String((await again.get(1)).data)).toBe('acknowledged')
    expect(await again.append('resumed')).toBe(2)
    await again.close()
    expect(ended.size).toBe(2)
  })

  test('makes close() reject if it has died', async () => {
    const wal = await openHere('log')
    await wal.append('acknowledged')
    await workers[0]!.terminate()
    await walError(wal.close(), 'WAL_FAILED')
    await using again = await openHere('log')
    expect(again.lastIndex).toBe(1)
  })

  test('cannot be combined with a custom file system', async () => {
    const fs = new SimulatedFileSystem()
    expect((await walError(openBytes(fs, { writerThread: true }), 'WAL_INVALID_OPTION')).message).toMatch(
      /writerThread.*fileSystem/,
    )
    expect(workers).toHaveLength(0)
    const wal = await openBytes(fs, { writerThread: false })
    expect(await wal.append('a')).toBe(1)
    await wal.close()
  })

  test('never exposes shared memory to readers', async () => {
    const wal = await openHere('log')
    const tail = wal.tail()
    for (let n = 1; n <= 300; n++) void wal.append(Buffer.alloc(500, n))
    for (let n = 1; n <= 300; n++) {
      const { value } = await tail.next()
      expect(value).toMatchObject({ index: n })
      expect((value as { data: Buffer }).data.equals(Buffer.alloc(500, n))).toBe(true)
      expect((value as { data: Buffer }).data.buffer).toBeInstanceOf(ArrayBuffer)
    }
    expect(wal.getSync(1).data.buffer).toBeInstanceOf(ArrayBuffer)
    await until(() => wal.durableIndex === 300)
    await wal.close()
  })
})
