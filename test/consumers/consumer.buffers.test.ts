// Reading, seeking and waiting, apart from the rules of delivery.

import { describe, expect, it, vi } from 'vitest'
import type { WalConsumer } from '../../src/common/types/consumers.js'
import type { Wal } from '../../src/common/types/log.js'
import type { Chunk } from '../../src/common/types/reading.js'
import { ReadPosition } from '../../src/consumers/state/position.js'
import { inspectWal } from '../../src/extensions/admin/inspect.js'
import type { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { fill, indexes, open, range, readUntil, runUntil } from '../helpers/consumers/logs.js'
import { keep } from '../helpers/consumers/runs.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { openLog } from '../helpers/open-log.js'
import { turns, until, walError } from '../helpers/waiting.js'

describe('a consumer', () => {
  it('starts at the first entry and resumes after its checkpoint on restart', async () => {
    const { wal, fs } = await open()
    await fill(wal, 5)
    expect(await runUntil(wal.consumer('view'), 5)).toEqual(range(1, 5))
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    const consumer = reopened.consumer('view')
    expect(consumer.checkpointIndex).toBe(5)
    expect(consumer.lagEntries).toBe(0)
    await fill(reopened, 3)
    expect(consumer.lagEntries).toBe(3)
    expect(await runUntil(consumer, 8)).toEqual([6, 7, 8])
    await reopened.close()
  })

  it('redelivers entries that were not checkpointed', async () => {
    const { wal } = await open()
    await fill(wal, 4)
    const consumer = wal.consumer('view')
    for await (const chunk of consumer.chunks({ chunkMaxEntries: 2 })) {
      if (chunk.firstIndex === 1) await consumer.checkpoint(chunk.lastIndex)
      else break
    }
    expect(consumer.checkpointIndex).toBe(2)
    expect(await readUntil(consumer, 4)).toEqual([3, 4])
    await wal.close()
  })

  it("follows new entries and emits 'caughtUp'", async () => {
    const { wal } = await open()
    await fill(wal, 2)
    const consumer = wal.consumer('view')
    const caughtUp: number[] = []
    consumer.on('caughtUp', index => caughtUp.push(index))
    const seen: number[] = []
    const running = consumer.run(entries => void seen.push(...indexes(entries)))
    await consumer.waitForCaughtUp()
    await wal.append('e3')
    await consumer.waitForProcessed(3)
    expect(seen).toEqual([1, 2, 3])
    await until(() => caughtUp.length > 0)
    expect(caughtUp[0]).toBe(2)
    await wal.close()
    await running
  })

  it.each([
    ['end', 4],
    [3, 3],
    [{ timestamp: 200 }, 2],
    [{ timestamp: new Date(250) }, 3],
    [{ timestamp: { epochMilliseconds: 250 } }, 3],
    [{ timestamp: 999 }, 4],
  ] as const)('starts at from: %j', async (from, first) => {
    const { wal } = await open()
    for (const timestamp of [100, 200, 300]) await wal.append('x', { timestamp })
    const consumer = wal.consumer('view', { from })
    await wal.append('x', { timestamp: 400 })
    expect(await runUntil(consumer, 4)).toEqual(range(first, 4))
    await wal.close()
  })

  it('keeps its start position across a restart even if nothing was delivered', async () => {
    const { wal, fs } = await open()
    await fill(wal, 3)
    const chunks = wal.consumer('view', { from: 'end' }).chunks()
    const next = chunks.next()
    await turns(20)
    await wal.close()
    expect((await next).done).toBe(true)
    const { wal: reopened } = await open({}, { fs })
    await fill(reopened, 2)
    expect(await runUntil(reopened.consumer('view', { from: 'end' }), 5)).toEqual([4, 5])
    await reopened.close()
  })

  it('allows one active reader per name', async () => {
    const { wal } = await open()
    await fill(wal, 2)
    const first = wal.consumer('view').chunks()
    await first.next()
    await walError(wal.consumer('view').chunks().next(), 'WAL_CONSUMER_ACTIVE')
    await walError(
      wal.consumer('view').run(() => {}),
      'WAL_CONSUMER_ACTIVE',
    )
    await walError(wal.deleteConsumer('view'), 'WAL_CONSUMER_ACTIVE')
    expect((await wal.consumer('other').chunks().next()).done).toBe(false)
    await first.return?.()
    expect((await wal.consumer('view').chunks().next()).done).toBe(false)
    await wal.close()
  })

  it('shares its checkpoint with other handles of the same name', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const other = wal.consumer('view')
    await runUntil(wal.consumer('view'), 3)
    expect(other.checkpointIndex).toBe(3)
    await wal.close()
  })

  it('is listed, counted and deleted', async () => {
    const { wal, fs } = await open()
    await fill(wal, 3)
    await runUntil(wal.consumer('b'), 3)
    const chunks = wal.consumer('a', { from: 2 }).chunks()
    await chunks.next()
    expect(wal.consumers()).toMatchObject([
      { name: 'a', checkpointIndex: 1, lagEntries: 2, active: true },
      { name: 'b', checkpointIndex: 3, lagEntries: 0, heldBytes: 0, active: false, state: 'idle' },
    ])
    expect(wal.consumers()[0]?.heldBytes).toBe(wal.stats().usedBytes)
    expect(wal.stats().consumers).toBe(2)
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    expect(reopened.consumers().map(({ name }) => name)).toEqual(['a', 'b'])
    await reopened.deleteConsumer('b')
    await reopened
      .deleteConsumer('never there')
      .catch(error => expect(error).toMatchObject({ code: 'WAL_INVALID_OPTION' }))
    await reopened.deleteConsumer('nobody')
    expect(reopened.consumers().map(({ name }) => name)).toEqual(['a'])
    expect(reopened.consumer('b').checkpointIndex).toBe(0)
    expect(await runUntil(reopened.consumer('b'), 3)).toEqual([1, 2, 3])
    await reopened.close()
  })

  it('is listed by inspectWal()', async () => {
    const { wal, fs } = await open()
    await fill(wal, 5)
    await wal.consumer('b').checkpoint(2)
    await wal.consumer('a').checkpoint(5)
    const { usedBytes } = wal.stats()
    await wal.close()
    const { consumers } = await inspectWal('/log', { fileSystem: fs })
    expect(consumers).toEqual([
      { name: 'a', checkpointIndex: 5, lagEntries: 0, heldBytes: 0, active: false, state: 'idle' },
      { name: 'b', checkpointIndex: 2, lagEntries: 3, heldBytes: usedBytes, active: false, state: 'idle' },
    ])
  })

  it('ends reads and waits when it or the log closes', async () => {
    const { wal } = await open()
    await fill(wal, 1)
    const consumer = wal.consumer('view')
    const running = consumer.run(() => {})
    const waiting = consumer.waitForProcessed(7)
    await consumer.waitForProcessed(1)
    await Promise.all([consumer.close(), walError(waiting, 'WAL_CLOSED'), consumer.close()])
    await running
    for (const late of [consumer.chunks().next(), consumer.run(() => {}), consumer.checkpoint(1)])
      await walError(late, 'WAL_CLOSED')
    const other = wal.consumer('other')
    const alsoWaiting = other.waitForProcessed(7)
    await Promise.all([wal.close(), walError(alsoWaiting, 'WAL_CLOSED')])
    await walError(other.chunks().next(), 'WAL_CLOSED')
    expect(() => wal.consumer('view')).toThrow(expect.objectContaining({ code: 'WAL_CLOSED' }))
  })

  it('rejects invalid names and options', async () => {
    const { wal } = await open()
    for (const name of ['', '.a', 'a/b', 'a b', 'ä', 'x'.repeat(129)])
      expect(() => wal.consumer(name), name).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
    for (const name of ['a.tmp', '-', '_', 'x'.repeat(128)]) expect(wal.consumer(name).name).toBe(name)
    expect(() => wal.consumer(7 as never)).toThrow(TypeError)
    const invalid = expect.objectContaining({ code: 'WAL_INVALID_OPTION' })
    expect(() => wal.consumer('a', { checkpointIntervalMs: 0 })).toThrow(invalid)
    expect(() => wal.consumer('a', { interval: 1 } as never)).toThrow(invalid)
    expect(() => wal.consumer('a', { from: 1.5 })).toThrow(invalid)
    await walError(wal.consumer('a').seek({ position: 'here' }), 'WAL_INVALID_OPTION')
    await expect(wal.consumer('a').run('x' as never)).rejects.toThrow(TypeError)
    await walError(
      wal.consumer('a').run(() => {}, { onError: 'ignore' as never }),
      'WAL_INVALID_OPTION',
    )
    await wal.close()
  })
})

describe('a filter', () => {
  it('skips entries and advances the checkpoint past them', async () => {
    const { wal } = await open()
    await fill(wal, 10)
    const consumer = wal.consumer('tens', { filter: ({ data }) => data.endsWith('4') })
    expect(await runUntil(consumer, 10)).toEqual([4])
    expect(consumer.checkpointIndex).toBe(10)
    const running = consumer.run(() => {})
    await fill(wal, 3)
    await consumer.waitForProcessed(13)
    await wal.close()
    await running
  })

  it('does not advance the checkpoint past an unprocessed entry', async () => {
    const { wal } = await open({ segmentMaxBytes: 1 })
    await fill(wal, 1)
    const consumer = wal.consumer('ones', { filter: ({ index }) => index === 1 })
    const chunks = consumer.chunks()
    await chunks.next()
    const next = chunks.next()
    await fill(wal, 3)
    await turns(20)
    expect(consumer.checkpointIndex).toBe(0)
    await consumer.checkpoint(1)
    expect(consumer.checkpointIndex).toBe(4)
    await wal.close()
    await next
  })

  it('stops the run if it throws', async () => {
    const { wal } = await open()
    await fill(wal, 1)
    const filter = () => {
      throw new Error('no such field')
    }
    await expect(wal.consumer('view', { filter }).run(() => {})).rejects.toThrow('no such field')
    await wal.close()
  })
})

describe('seek', () => {
  async function setup(): Promise<{ wal: Wal<string>; consumer: WalConsumer<string>; fs: SimulatedFileSystem }> {
    const { wal, fs } = await open()
    await fill(wal, 6)
    const consumer = wal.consumer('view')
    await runUntil(consumer, 6)
    return { wal, consumer, fs }
  }

  it.each([
    ['start', 1],
    [3, 3],
    [{ timestamp: 0 }, 1],
  ] as const)('rewinds to %j', async (from, first) => {
    const { wal, consumer } = await setup()
    await consumer.seek(from)
    expect(await runUntil(consumer, 6)).toEqual(range(first, 6))
    await wal.close()
  })

  it('is stored even if nothing is read afterward', async () => {
    const { wal, consumer, fs } = await setup()
    void consumer.seek(3)
    expect(consumer.checkpointIndex).toBe(2)
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    expect(reopened.consumer('view').checkpointIndex).toBe(2)
    await reopened.close()
  })

  it('takes effect during a run and does not checkpoint the current chunk', async () => {
    const { wal, consumer } = await setup()
    const seen: number[] = []
    const running = consumer.run(entries => {
      seen.push(...indexes(entries))
      if (seen.length === 1) void consumer.seek(5)
    })
    await fill(wal, 1)
    await consumer.waitForProcessed(7)
    expect(seen).toEqual([7, 5, 6, 7])
    await consumer.seek('start')
    await until(() => seen.length === 11)
    expect(seen.slice(4)).toEqual(range(1, 7))
    await wal.close()
    await running
  })

  it.each([0, 9, -1])('to the invalid index %j rejects and moves nothing', async index => {
    const { wal, consumer } = await setup()
    await walError(consumer.seek(index), 'WAL_INDEX_OUT_OF_RANGE')
    expect([consumer.checkpointIndex, consumer.lagEntries]).toEqual([6, 0])
    await consumer.seek(6)
    expect(await runUntil(consumer, 6)).toEqual([6])
    await wal.close()
  })
})

describe('position', () => {
  it('resumes directly after the stored entry', async () => {
    const { wal, fs } = await open()
    await fill(wal, 6)
    const consumer = wal.consumer('view')
    expect(consumer.position).toBeUndefined()
    const positions: (string | undefined)[] = []
    for await (const _ of consumer.chunks({ chunkMaxEntries: 2 })) {
      positions.push(consumer.position)
      if (positions.length === 3) break
    }
    await wal.close()
    const { wal: reopened } = await open({}, { fs })
    const resumed = reopened.consumer('view')
    await resumed.seek({ position: positions[1]! })
    expect(resumed.checkpointIndex).toBe(4)
    expect(await runUntil(resumed, 6)).toEqual([5, 6])
    await reopened.close()
  })

  it('follows the current entry when a chunk is redelivered individually', async () => {
    const { wal } = await open()
    await fill(wal, 3)
    const consumer = wal.consumer('view')
    const positions: string[] = []
    const handler = (entries: Chunk<string>) => {
      if (entries.length > 1) throw new Error('chunk rejected')
      positions.push(consumer.position!.split('-')[0]!)
      if (entries.lastIndex === 3) throw new Error('enough')
    }
    await expect(
      consumer.run(handler, { onError: (_, entries) => (entries.length > 1 ? 'skip' : 'stop') }),
    ).rejects.toThrow('enough')
    expect(positions).toEqual(['1', '2', '3'])
    expect(consumer.checkpointIndex).toBe(2)
    await wal.close()
  })
})

describe('waitForProcessed()', () => {
  it('settles on progress, timeout or abort', async () => {
    const clock = new ManualClock()
    const { wal } = await open({}, { clock })
    await fill(wal, 2)
    const consumer = wal.consumer('view')
    await consumer.waitForProcessed(0)
    const late = consumer.waitForCaughtUp({ timeoutMs: 50 })
    const stop = new AbortController()
    const aborted = consumer.waitForProcessed(2, { signal: stop.signal })
    stop.abort('enough')
    await expect(aborted).rejects.toBe('enough')
    await expect(consumer.waitForProcessed(2, { signal: stop.signal })).rejects.toBe('enough')
    clock.advance(50)
    const error = await walError(late, 'WAL_TIMEOUT')
    expect(error.index).toBe(2)
    const processed = consumer.waitForCaughtUp({ timeoutMs: 50 })
    const running = consumer.run(() => {})
    await processed
    await wal.close()
    await running
  })

  it('rejects if the log fails', async () => {
    const { wal, fs } = await open({ dsync: false })
    const waiting = wal.consumer('view').waitForProcessed(1)
    fs.failNth(1, { filter: ({ kind }) => kind === 'sync' })
    await wal.append('x').catch(() => undefined)
    await walError(waiting, 'WAL_FAILED')
    await wal.close()
  })
})

describe('a second run of an active consumer', () => {
  it('is rejected without affecting the first run or its waiters', async () => {
    const { wal } = await open()
    await fill(wal, 2)
    const [first, second] = [wal.consumer('a'), wal.consumer('a')]
    let release = () => {}
    const gate = new Promise<void>(resolve => {
      release = resolve
    })
    const running = first.run(() => gate)
    await until(() => wal.consumers()[0]!.active)
    const waiting = first.waitForProcessed(2)
    await walError(
      second.run(() => undefined),
      'WAL_CONSUMER_ACTIVE',
    )
    expect(wal.consumers()).toMatchObject([{ active: true, state: 'running' }])
    release()
    await Promise.all([waiting, second.waitForProcessed(2)])
    await wal.close()
    await running
  })
})

describe('positions and entries', () => {
  it('sets position on chunks from chunks() and run()', async () => {
    const { wal } = await open()
    await fill(wal, 4)
    const consumer = wal.consumer('a')
    const positions: string[] = []
    for await (const chunk of consumer.chunks({ chunkMaxEntries: 2 })) {
      positions.push(chunk.position)
      if (chunk.lastIndex === 2) break
    }
    const stop = new AbortController()
    const running = consumer.run(
      (entries, { position }) => {
        expect(entries.position).toBe(position)
        positions.push(position)
        stop.abort()
      },
      { chunkMaxEntries: 2, signal: stop.signal },
    )
    await running
    expect(positions).toHaveLength(2)
    await consumer.seek({ position: positions[0]! })
    for await (const chunk of consumer.chunks()) {
      expect(chunk.firstIndex).toBe(3)
      break
    }
    await wal.close()
  })

  it('advances the position entry by entry in for await', async () => {
    const { wal } = await open()
    await fill(wal, 5)
    const consumer = wal.consumer('a')
    for await (const entry of consumer) {
      await consumer.checkpoint(entry.index)
      expect(consumer.checkpointIndex).toBe(entry.index)
      if (entry.index === 3) break
    }
    const rest: number[] = []
    for await (const { index } of consumer) {
      rest.push(index)
      if (index === 4) await consumer.seek(2)
      if (rest.length === 3) break
    }
    expect(rest).toEqual([4, 2, 3])
    await wal.close()
  })
})

it('wakes a caller of waitForProcessed() only when the checkpoint reaches its index', async () => {
  const wal = keep(await openLog(undefined, { clock: new ManualClock() }))
  await wal.appendBatch(Array(100).fill('e'))
  const consumer = wal.consumer('view')
  void consumer.run(() => turns(1), { chunkMaxEntries: 1 })
  const checks = vi.spyOn(ReadPosition.prototype, 'hasProcessed')

  const resolved: number[] = []
  const wait = async (index: number) => {
    await Promise.all([wal.waitForProcessed('view', index), consumer.waitForProcessed(index)])
    resolved.push(consumer.checkpointIndex - index)
  }
  await Promise.all(range(1, 100).toReversed().map(wait))
  const count = checks.mock.calls.length
  checks.mockRestore()

  expect(resolved).toEqual(Array(100).fill(0))
  // Waking every caller at each checkpoint would take about 10,000 checks.
  expect(count).toBeLessThan(1000)
})

it('says that no such consumer exists only if waitForProcessed() times out on an unknown name', async () => {
  const { wal } = await open()
  await fill(wal, 2)
  wal.consumer('open')
  const stored = wal.consumer('stored')
  await stored.checkpoint(1).then(() => stored.close())

  const messageFor = (name: string) => wal.waitForProcessed(name, 2, { timeoutMs: 1 }).catch(({ message }) => message)
  const messages = await Promise.all(['open', 'stored', 'stroed'].map(messageFor))
  expect(messages.map(message => message.includes('No such consumer exists'))).toEqual([false, false, true])
  await wal.close()
})
