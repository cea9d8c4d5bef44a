import { rmSync } from 'node:fs'
import { join } from 'node:path'
import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { nodeFileSystem } from '../../src/file-system/node.js'
import type { FileSystem } from '../../src/file-system/types.js'
import { type Reply, type Request, type Thread, ThreadChannel } from '../../src/file-system/writer-thread/channel.js'
import { Ring } from '../../src/file-system/writer-thread/ring.js'
import { threadCalls } from '../../src/file-system/writer-thread/thread-calls.js'
import { IS_LINUX, linkDirectory } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { fileSystemConformance } from './conformance.js'

const PAGE = 4096

fileSystemConformance('nodeFileSystem with a writer thread', { direct: IS_LINUX }, async () => {
  const directory = tempDirectory('thread')
  const { fs, leave } = await nodeFileSystem.writerThread!({ hasSyncThread: false })
  return {
    fs,
    directory,
    placeOther: async path => linkDirectory(directory, path),
    async tearDown() {
      await leave()
      rmSync(directory, { recursive: true })
    },
  }
})

describe('the writer thread', () => {
  test('returns the same errors as node:fs', async () => {
    const directory = tempDirectory('thread')
    const { fs, leave } = await nodeFileSystem.writerThread!({ hasSyncThread: true })
    const at = (name: string) => join(directory, name)
    const describeError = async (call: Promise<unknown>) => {
      const error = await call.then(
        () => expect.unreachable(),
        (error: NodeJS.ErrnoException) => error,
      )
      return { ...error, message: error.message, isError: error instanceof Error }
    }
    const failing: ((fs: FileSystem) => Promise<unknown>)[] = [
      fs => fs.open(at('missing'), 'read'),
      fs => fs.open(at('nowhere/file'), 'create'),
      fs => fs.rename(at('missing'), at('other')),
      fs => fs.unlink(directory),
    ]
    const failingOnLinux: typeof failing = [
      fs => fs.syncDirectory(at('missing')),
      fs => fs.stat(`${directory}/${'x'.repeat(300)}`),
      async fs => {
        const file = await fs.open('/proc/self/status', 'read')
        await file.sync().finally(() => file.close())
      },
      async fs => {
        const file = await fs.open('/proc/self/status', 'read')
        await file.write(Buffer.alloc(1), 0, 1, 0).finally(() => file.close())
      },
    ]
    if (IS_LINUX) failing.push(...failingOnLinux)
    for (const call of failing) expect(await describeError(call(fs))).toEqual(await describeError(call(nodeFileSystem)))
    await leave()
    rmSync(directory, { recursive: true })
  })
})

/** A thread whose replies the test controls. */
class ManualThread implements Thread {
  readonly memory = Buffer.alloc(4 * PAGE)
  readonly sent: Request[] = []
  isAlive = false
  keepAlive(enabled: boolean): void {
    this.isAlive = enabled
  }
  send(request: Request): void {
    this.sent.push(request)
  }
}

function setUp() {
  const thread = new ManualThread()
  const channel = new ThreadChannel(thread)
  const ended: unknown[] = []
  const done = (error: Error | null, value?: unknown) => ended.push(error ?? value)
  const reply = (value: unknown) => channel.settle({ value } as Reply)
  return { thread, channel, ended, done, reply }
}

const names = (thread: ManualThread) => thread.sent.map(({ name, args }) => `${name} ${args[0]}`)

describe('ThreadChannel', () => {
  test('sends calls immediately and completes them in order', () => {
    const { thread, channel, ended, done, reply } = setUp()
    channel.call('fdatasync', [1], done)
    channel.write(2, [Buffer.from('tw'), Buffer.from('o')], 7, done)
    channel.call('close', [3], done)
    expect(thread.sent).toEqual([
      { name: 'fdatasync', args: [1] },
      { name: 'write', args: [2, 0, 3, 7] },
      { name: 'close', args: [3] },
    ])
    expect(thread.memory.toString('latin1', 0, 3)).toBe('two')
    reply(undefined)
    reply(3)
    expect(ended).toEqual([undefined, 3])
  })

  test('keeps the process alive only while a call is in flight', () => {
    const { thread, channel, done, reply } = setUp()
    expect(thread.isAlive).toBe(false)
    channel.call('close', [1], done)
    channel.call('close', [2], done)
    reply(undefined)
    expect(thread.isAlive).toBe(true)
    reply(undefined)
    expect(thread.isAlive).toBe(false)
  })

  test('queues a write and all later calls while shared memory is full', () => {
    const { thread, channel, done, reply } = setUp()
    for (const fd of [1, 2, 3]) channel.write(fd, [Buffer.alloc(2 * PAGE, fd)], 0, done)
    channel.call('close', [4], done)
    expect(names(thread)).toEqual(['write 1', 'write 2'])
    reply(2 * PAGE)
    expect(names(thread)).toEqual(['write 1', 'write 2', 'write 3', 'close 4'])
    expect(thread.memory).toEqual(Buffer.concat([Buffer.alloc(2 * PAGE, 3), Buffer.alloc(2 * PAGE, 2)]))
  })

  test('limits a transfer to half of the shared memory', () => {
    const { thread, channel, done } = setUp()
    channel.write(1, [Buffer.alloc(PAGE, 1), Buffer.alloc(2 * PAGE, 2)], 0, done)
    channel.read(1, Buffer.alloc(3 * PAGE), 0, done)
    expect(thread.sent.map(({ args }) => args[2])).toEqual([2 * PAGE, 2 * PAGE])
    expect(thread.memory.subarray(0, 2 * PAGE)).toEqual(Buffer.concat([Buffer.alloc(PAGE, 1), Buffer.alloc(PAGE, 2)]))
  })

  test('copies exactly the bytes read into the destination', () => {
    const { thread, channel, ended, done, reply } = setUp()
    const buffer = Buffer.from('..........')
    channel.read(1, buffer.subarray(2, 8), 0, done)
    thread.memory.write('hello world')
    reply(5)
    expect(buffer.toString()).toBe('..hello...')
    expect(ended).toEqual([5])
  })

  test('preserves error properties', () => {
    const { channel, ended, done } = setUp()
    channel.call('close', [1], done)
    channel.settle({ error: { message: 'ENOSPC: no space', errno: -28, code: 'ENOSPC' } } as Reply)
    expect(ended).toEqual([Object.assign(new Error('ENOSPC: no space'), { errno: -28, code: 'ENOSPC' })])
  })

  test('fails in-flight, queued and later calls after the thread exits', async () => {
    const { thread, channel, ended, done } = setUp()
    channel.write(1, [Buffer.alloc(2 * PAGE)], 0, done)
    channel.write(2, [Buffer.alloc(2 * PAGE)], 0, done)
    channel.write(3, [Buffer.alloc(2 * PAGE)], 0, done)
    channel.call('close', [4], done)
    const cause = new Error('out of memory')
    channel.end(cause)
    const failure = new Error('The writer thread has ended', { cause })
    expect(ended).toEqual(Array(4).fill(failure))
    expect(new Set(ended).size).toBe(4)
    channel.call('close', [5], done)
    expect(ended).toHaveLength(4)
    await new Promise(resolve => setImmediate(resolve))
    expect(ended).toEqual(Array(5).fill(failure))
    expect(thread.sent).toHaveLength(2)
  })

  test('closes files locally after the thread exits', () => {
    const { thread, channel } = setUp()
    const closed: number[] = []
    const local = { close: (fd: number) => closed.push(fd) } as never
    const calls = threadCalls(channel, channel, local, { closesFdsOnExit: false })
    calls.close(1, () => undefined)
    channel.end(new Error('gone'))
    calls.close(2, () => undefined)
    calls.closeSync(3)
    expect([names(thread), closed]).toEqual([['close 1'], [2, 3]])
  })

  test('does not close descriptors again that Node closed with the thread', async () => {
    const { channel } = setUp()
    const local = { close: () => expect.unreachable(), closeSync: () => expect.unreachable() } as never
    const calls = threadCalls(channel, channel, local, { closesFdsOnExit: true })
    channel.end(new Error('gone'))
    calls.closeSync(2)
    expect(await new Promise(resolve => calls.close(1, resolve))).toBeNull()
  })

  test('closes files on the thread that opened them and waits for that', async () => {
    const { thread, channel, reply } = setUp()
    const local = { close: () => expect.unreachable(), closeSync: () => expect.unreachable() } as never
    const calls = threadCalls(channel, channel, local, { closesFdsOnExit: false })
    calls.closeSync(1)
    let isIdle = false
    const idle = channel.idle().then(() => (isIdle = true))
    await Promise.resolve()
    expect([names(thread), isIdle]).toEqual([['close 1'], false])
    reply(undefined)
    await idle
    await channel.idle()
  })

  test('sends only fdatasync to the sync thread', () => {
    const [writing, syncing] = [setUp(), setUp()]
    const calls = threadCalls(writing.channel, syncing.channel, {} as never, { closesFdsOnExit: false })
    calls.fdatasync(1, () => undefined)
    calls.fsync(2, () => undefined)
    calls.ftruncate(3, 0, () => undefined)
    expect([names(writing.thread), names(syncing.thread)]).toEqual([['fsync 2', 'ftruncate 3'], ['fdatasync 1']])
  })
})

describe('Ring', () => {
  test('allocates disjoint pages and reclaims all of them', () => {
    const pages = 8
    const step = fc.oneof(fc.constant('free' as const), fc.nat(4 * PAGE))
    fc.assert(
      fc.property(fc.array(step, { maxLength: 100 }), steps => {
        const ring = new Ring(pages * PAGE)
        const out: number[][] = []
        for (const one of steps) {
          if (one === 'free') {
            if (out.shift() !== undefined) ring.free()
            continue
          }
          const wanted = Math.max(1, Math.ceil(one / PAGE))
          const at = ring.allocate(one)
          if (at === undefined) {
            // An empty ring must satisfy any request, or callers would deadlock.
            expect(out.length).toBeGreaterThan(0)
            continue
          }
          const taken = Array.from({ length: wanted }, (_, i) => at / PAGE + i)
          expect(taken.every(page => Number.isInteger(page) && page >= 0 && page < pages)).toBe(true)
          expect(out.flat().filter(page => taken.includes(page))).toEqual([])
          out.push(taken)
        }
        while (out.shift() !== undefined) ring.free()
        expect(ring.allocate(pages * PAGE)).toBe(0)
      }),
      { numRuns: 2000 },
    )
  })
})
