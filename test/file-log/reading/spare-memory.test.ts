import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { internalsOf } from '../../../src/core/internals.js'
import { resize } from '../../../src/core/tuning.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { SpareMemory } from '../../../src/file-log/reading/spare-memory.js'
import { TailCache } from '../../../src/file-log/reading/tail-cache.js'
import { type Entry, json } from '../../../src/index.js'

const COMMITS = 20
const ENTRY_BYTES = 40_000

/** Two entries, which make a commit that is large enough for reuse. */
const commit = (n: number) => [Buffer.alloc(ENTRY_BYTES, 2 * n + 1), Buffer.alloc(ENTRY_BYTES, 2 * n + 2)]
const isIntact = ({ index, data }: { index: number; data: Buffer }) => data.equals(Buffer.alloc(ENTRY_BYTES, index))
const turn = () => new Promise(resolve => setImmediate(resolve))

/** Returns a function that counts the different buffers that tail caches have used. */
function countBuffers(): () => number {
  const add = vi.spyOn(TailCache.prototype, 'add')
  onTestFinished(() => add.mockRestore())
  return () => new Set(add.mock.calls.map(([block]) => block.window.bytes.buffer)).size
}

async function collect<T>(entries: AsyncIterable<T>, count: number): Promise<T[]> {
  const collected: T[] = []
  for await (const entry of entries) if (collected.push(entry) === count) break
  return collected
}

describe('the tail cache', () => {
  test('reuses the memory of commits whose payloads the tails have copied', async () => {
    const buffers = countBuffers()
    await using wal = await openMemoryWal()
    const tails = [collect(wal.tail(), 2 * COMMITS), collect(wal.tail(), 2 * COMMITS)]
    for (let n = 0; n < COMMITS; n++) {
      await wal.appendBatch(commit(n))
      await turn()
    }

    for (const entries of await Promise.all(tails)) expect(entries.every(isIntact)).toBe(true)
    expect(buffers()).toBe(1)
  })

  test('reuses the memory of commits that a tail has decoded as text', async () => {
    const buffers = countBuffers()
    await using wal = await openMemoryWal({ encoding: json<string>() })
    const values = Array.from({ length: COMMITS }, (_, n) => String(n % 10).repeat(2 * ENTRY_BYTES))
    const tail = collect(wal.tail(), COMMITS)
    for (const value of values) {
      await wal.append(value)
      await turn()
    }

    expect((await tail).map(({ data }) => data)).toEqual(values)
    expect(buffers()).toBe(1)
  })

  test.each(['tail', 'replay'] as const)('does not reuse a commit in which a %s has paused', async method => {
    onTestFinished(resize({ tailCacheBytes: 5 * ENTRY_BYTES }))
    const buffers = countBuffers()
    await using wal = await openMemoryWal()
    const keepingUp = collect(wal.tail(), 2 * COMMITS)
    await wal.appendBatch(commit(0))
    await using paused = method === 'tail' ? wal.tail({ chunkMaxEntries: 1 }) : wal.replay({ chunkMaxEntries: 1 })
    await paused.next()
    for (let n = 1; n < COMMITS; n++) {
      await wal.appendBatch(commit(n))
      await turn()
    }

    const { value } = await paused.next()
    expect(value?.index).toBe(2)
    expect(isIntact(value!)).toBe(true)
    expect((await keepingUp).every(isIntact)).toBe(true)
    expect(buffers()).toBeLessThanOrEqual(4)
  })

  test.each(['readOnly', 'withProducers'])(
    'does not reuse a commit of which a cursor with %s has views',
    async name => {
      await using wal = await openMemoryWal()
      const cursor = internalsOf(wal)!.log.cursor({ live: true, raw: true, [name]: true })
      onTestFinished(() => cursor.close())
      const entries = []
      for (let n = 0; n < COMMITS; n++) {
        const next = cursor.next()
        await wal.appendBatch(commit(n))
        entries.push(...(await next)!)
      }

      expect(entries).toHaveLength(2 * COMMITS)
      expect(entries.every(isIntact)).toBe(true)
    },
  )

  test('does not reuse a commit whose payloads the filter of a feed has kept', async () => {
    await using wal = await openMemoryWal()
    const kept: Entry<Buffer>[] = []
    await using feed = wal.readable({ as: 'ndjson', filter: entry => kept.push(entry) > 0 })
    feed.resume()
    for (let n = 0; n < COMMITS; n++) {
      const { lastIndex } = await wal.appendBatch(commit(n))
      while (kept.length < lastIndex) await turn()
    }

    expect(kept.filter(isIntact)).toHaveLength(2 * COMMITS)
  })

  test('does not reuse a commit with an entry that a consumer decodes again for a retry', async () => {
    await using wal = await openMemoryWal({ encoding: json<string>() })
    const values = Array.from({ length: COMMITS }, (_, n) => String(n % 10).repeat(2 * ENTRY_BYTES))
    const received: string[] = []
    const consumer = wal.consumer('retrying')
    const run = consumer.run(
      async ([entry]) => {
        if (received.push(entry!.data) > 1) return
        while (received.length < COMMITS) await turn()
        throw new Error('The first call fails after all others')
      },
      { concurrency: 2, retry: { minDelayMs: 1 } },
    )
    for (const [n, value] of values.entries()) {
      await wal.append(value, { key: `key-${n}` })
      while (received.length <= n) await turn()
    }
    await consumer.waitForProcessed(COMMITS)
    await consumer.stop()
    await run

    expect(received).toEqual([...values, values[0]])
  })

  test('leaves no bytes of a deleted entry in a reused buffer', async () => {
    const buffers = countBuffers()
    await using wal = await openMemoryWal()
    await using tail = wal.tail()
    await Promise.all([tail.next(), wal.append('secret'.repeat(20_000), { key: 'user' })])
    await Promise.all([tail.next(), wal.deleteKey('user', '')])

    const kept: Entry<Buffer>[] = []
    const feed = wal.readable({ as: 'ndjson', from: 3, to: 3, filter: entry => kept.push(entry) > 0 })
    await wal.append(Buffer.alloc(100_000))
    await feed.toArray()

    expect(buffers()).toBe(2)
    expect(Buffer.from(kept[0]!.data.buffer).includes('secret')).toBe(false)
  })
})

describe('SpareMemory', () => {
  test('hands out a buffer once, and only if it is neither too small nor much too large', () => {
    const spares = new SpareMemory()
    const memory = spares.take(1000)
    spares.add(memory)
    expect(spares.take(1001)).not.toBe(memory)
    expect(spares.take(500)).not.toBe(memory)
    expect(spares.take(800)).toBe(memory)
    expect(spares.take(800)).not.toBe(memory)
  })

  test('trim() frees the oldest buffers', () => {
    const spares = new SpareMemory()
    const [older, newer] = [spares.take(1000), spares.take(1000)]
    spares.add(older)
    spares.add(newer)
    spares.trim(1500)
    expect(spares.take(1000)).toBe(newer)
    expect(spares.take(1000)).not.toBe(older)
  })
})
