// Ordinary uses of the key-value example, and the order book that its guide makes of it.
import { describe, expect, it, onTestFinished } from 'vitest'
import { backupWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { Random } from '../../src/extensions/testing/simulation/random.js'
import { readProjectFile } from '../helpers/project-files.js'
import { rejection, turns, until, walError } from '../helpers/waiting.js'
import { range } from '../system/contract/fixture.js'
import { blockSnapshots, Changes, MIB, open, SOURCE, type Store } from './key-value-harness.js'

/** Replaces the first match, and fails if the example no longer has one. */
function replaced(source: string, pattern: RegExp | string, replacement: string): string {
  expect(source).toMatch(pattern)
  return source.replace(pattern, () => replacement)
}

describe('the key-value store', () => {
  it('reads and deletes any string key, and refuses other keys and the value undefined', async () => {
    const { store } = await open(new SimulatedFileSystem())
    for (const key of ['', '__proto__', '\ud800', 'a\0b', 'k'.repeat(100_000)]) {
      await store.set(key, 1)
      expect(await rejection(store.set(key, undefined))).toBeInstanceOf(TypeError)
      expect(store.get(key)).toBe(1)
      await store.delete(key)
    }
    for (const key of [42, ['tenant', 7], { id: 7 }, new Date(0)])
      expect(await rejection(store.set(key as never, 1))).toBeInstanceOf(TypeError)
    expect(store.entries()).toEqual([])
    await store.close()
  })

  it.each(['wal.backup()', 'backupWal()'])('is restored from a copy that %s makes during writes', async call => {
    const [fileSystem, changes] = [new SimulatedFileSystem(), new Changes()]
    const { store } = await open(fileSystem)
    await changes.write(store, 20, () => store.wal.firstIndex > 1)
    const { acknowledged } = changes
    const copying = call === 'backupWal()' ? backupWal('/kv/log', '/copy', { fileSystem }) : store.wal.backup('/copy')
    const [{ firstIndex, warnings }] = await Promise.all([copying, changes.write(store, 2)])
    await store.close()
    expect(firstIndex).toBeGreaterThan(1)
    expect(warnings).toEqual([])

    await fileSystem.createDirectory('/restored')
    await backupWal('/copy', '/restored/log', { fileSystem })
    changes.acknowledged = acknowledged
    await changes.checkReopened(fileSystem, { directory: '/restored' })
  })

  it('shares no object with its callers, and refuses a value that JSON would change', async () => {
    const { store } = await open(new SimulatedFileSystem())
    const value = { list: [1] }
    const pending = store.set('key', value)
    value.list.push(2)
    await pending
    for (const read of [store.get('key'), store.entries()[0]![1]]) (read as typeof value).list.push(3)
    await walError(store.set('lossy', { map: new Map() }), 'WAL_INVALID_ENTRY')
    expect(store.entries()).toEqual([['key', { list: [1] }]])
    await store.close()
  })

  it('never answers from inside an atomic batch, during its write or just after a start', async () => {
    const BATCH_SIZE = 3000
    let disk = new SimulatedFileSystem()
    for (let run = 0; run < 3; run++) {
      const { store } = await open(disk)
      const sizes = new Set([store.entries().length])
      // The batch is larger than a segment, and than a chunk of a replay.
      const batch = range(1, BATCH_SIZE).map(n => ({ key: `${run}-${n}`, value: 'x'.repeat(500) }))
      let isWriting = true
      const written = store.wal.appendBatch(batch).finally(() => (isWriting = false))
      while (isWriting) {
        await turns(1)
        sizes.add(store.entries().length)
      }
      await written
      expect([...sizes]).toEqual([run * BATCH_SIZE, (run + 1) * BATCH_SIZE])
      disk = disk.killImage({ seed: run })
      await store.close()
    }
  })

  it('has one writer, commits what is pending at close(), and refuses later changes', async () => {
    const [disk, changes] = [new SimulatedFileSystem(), new Changes()]
    const { store, errors } = await open(disk)
    await walError(open(disk), 'WAL_LOCKED')
    await changes.write(store, 1.5)
    await Promise.all([changes.submit(store, 1), store.close(), store.close()])
    await walError(store.set('later', 1), 'WAL_CLOSED')
    await store.close()
    expect([errors, disk.openFiles]).toEqual([[], 0])
    await changes.checkReopened(disk)
  })

  it('goes on saving after onError has thrown, and does not swallow that error', async () => {
    const listeners = process.listeners('unhandledRejection')
    const unhandled: unknown[] = []
    process.removeAllListeners('unhandledRejection').on('unhandledRejection', error => unhandled.push(error))
    onTestFinished(() => {
      process.removeAllListeners('unhandledRejection')
      for (const listener of listeners) process.on('unhandledRejection', listener)
    })

    const [disk, snapshots, changes] = [new SimulatedFileSystem(), new SimulatedFileSystem(), new Changes(20)]
    const { store } = await open(disk, { snapshots, onError: error => Promise.reject(error) })
    snapshots.capacityBytes = 0
    await changes.write(store, 1.5)
    await until(() => unhandled.length > 0)
    snapshots.capacityBytes = Infinity
    await changes.write(store, 8)
    await store.close()
    expect(unhandled).toHaveLength(1)
    expect(disk.usedBytes).toBeLessThan(5 * MIB)
  })

  it('can be closed from onError', async () => {
    const [disk, snapshots] = [new SimulatedFileSystem(), new SimulatedFileSystem()]
    let closing: Promise<void> | undefined
    const { store } = await open(disk, { snapshots, onError: (): Promise<void> => (closing = store.close()) })
    snapshots.capacityBytes = 0
    await new Changes().submit(store, 400)
    await store.set('rotates', 1)
    await until(() => closing !== undefined)
    await closing
    expect(disk.openFiles).toBe(0)
  })

  it('keeps every change for a consumer that is down for two runs, and then frees its disk', async () => {
    const [disk, changes] = [new SimulatedFileSystem(), new Changes(20)]
    for (let run = 0; run < 2; run++) {
      const { store } = await open(disk)
      if (run === 0) await store.wal.consumer('mirror').checkpoint()
      await changes.write(store, 4)
      await store.close()
    }

    const { store, errors } = await open(disk)
    let count = 0
    const consumer = store.wal.consumer('mirror')
    const running = consumer.run(entries => void (count += entries.length))
    await Promise.race([running, consumer.waitForCaughtUp()])
    expect(count).toBe(changes.submitted)
    await consumer.checkpoint()
    await changes.write(store, 3)
    await store.close()
    await running
    expect(errors).toEqual([])
    expect(disk.usedBytes).toBeLessThan(5 * MIB)
  })

  it('never truncates past the stored checkpoint of a slow consumer, whenever it crashes', async () => {
    const [disk, changes] = [new SimulatedFileSystem(), new Changes(20)]
    const { store } = await open(disk)
    const consumer = store.wal.consumer('mirror', { checkpointIntervalMs: 3_600_000 })
    await consumer.checkpoint()
    const images: SimulatedFileSystem[] = []
    disk.onOperation = ({ kind, path, number: seed }) => {
      if (kind === 'unlink' || /manifest|consumers/.test(path))
        images.push(seed % 2 ? disk.killImage({ seed }) : disk.crashImage({ seed }))
    }
    await changes.write(store, 2)
    for await (const { index } of consumer) {
      if (index % 400 === 0) await consumer.checkpoint(index)
      if (index % 250 === 0) await changes.write(store, 1)
      if (index === 1000) break
    }
    expect(store.wal.firstIndex).toBeGreaterThan(1)
    await store.close()

    for (const image of images) {
      const { store } = await open(image)
      expect(store.wal.consumers()[0]!.checkpointIndex + 1).toBeGreaterThanOrEqual(store.wal.firstIndex)
      await store.close()
    }
  })

  it('never reads or saves a state that apply() has left half changed', async () => {
    const counting = (bug: string) =>
      replaced(
        SOURCE,
        '  if (value === undefined) state.delete(key)',
        `if (key === 'counted') {
          state.set(key, String(Number(state.get(key) ?? 0) + 1))
          ${bug}
        } else if (value === undefined) state.delete(key)`,
      )
    for (let step = 1; step <= 8; step++) {
      const [disk, changes] = [new SimulatedFileSystem(), new Changes(20)]
      const { store } = await open(disk, { source: counting("throw new Error('bug')") })
      await changes.write(store, 1.5)
      const block = blockSnapshots(disk, step)
      await changes.write(store, 4, () => block.isReached)
      expect(block.isReached).toBe(true)
      await store.set('counted', 0)
      for (let n = 0; n < 3; n++) expect(() => store.get('counted')).toThrow()
      block.release()
      await store.close()

      const fixed = await open(disk, { source: counting('') })
      expect(fixed.store.get('counted')).toBe(1)
      await fixed.store.close()
    }
  })
})

describe('the order book of the guide', () => {
  type Book = Pick<Store, 'wal' | 'close'> & { stock(): number; order(id: string, quantity: number): Promise<string> }

  /** Applies the guide's diff. A removed line may have a comment in the example, and "..." stands for any lines. */
  function orderBook(): string {
    const [, diff] = /```diff\n(.*?)\n```/s.exec(readProjectFile('docs/guides/durable-in-memory-state.md'))!
    let source = SOURCE
    for (const hunk of diff!.split('\n\n')) {
      const linesWithout = (sign: string) => hunk.split('\n').flatMap(line => (line[0] === sign ? [] : line.slice(1)))
      const patterns = linesWithout('+').map(line =>
        line.trim() === '...' ? '(?:.*\n)+?' : `${line.replace(/\W/g, '\\$&')}(?: //.*)?\n`,
      )
      source = replaced(source, new RegExp(`^${patterns.join('')}`, 'm'), `${linesWithout('-').join('\n')}\n`)
    }
    expect(source).toContain('<T>')
    return source.replaceAll('<T>', '')
  }

  it('tells each caller the outcome of its own order, also if it repeats the order after a crash', async () => {
    let disk = new SimulatedFileSystem()
    for (let start = 0; start < 2; start++) {
      const { order, stock } = (await open<Book>(disk, { source: orderBook() })).store
      const outcomes = await Promise.all([order('a', 400), order('a', 400), order('b', 700), order('c', 500)])
      expect([...outcomes, stock()]).toEqual(['filled', 'filled', 'refused', 'filled', 100])
      expect(await rejection(order('d', NaN))).toBeInstanceOf(TypeError)
      disk = disk.crash({ seed: 0 })
    }
  })

  it('keeps its outcomes if a new version of apply() starts after close()', async () => {
    const disk = new SimulatedFileSystem()
    const { store } = await open<Book>(disk, { source: orderBook() })
    await store.order('a', 600)
    await store.close()
    const source = replaced(orderBook(), 'quantity <= state.stock', 'quantity <= 100')
    const next = (await open<Book>(disk, { source })).store
    expect([await next.order('a', 600), next.stock()]).toEqual(['filled', 400])
    await next.close()
  })

  it('is exact after 20 kills, and so is a consumer that lags', async () => {
    const random = new Random(169)
    const source = orderBook()
    let disk = new SimulatedFileSystem()
    const expected = { stock: 1000, outcomes: new Map<string, string>() }
    const mirrored: number[] = []
    for (let run = 0; run <= 20; run++) {
      const { store } = await open<Book>(disk, { source })
      const consumer = store.wal.consumer('mirror')
      await consumer.checkpoint()
      expect(store.stock()).toBe(expected.stock)

      for (let n = 0; n < 20; n++) {
        // The long ids fill a segment in each run. Some orders are repeated.
        const id = n < 15 ? `${random.below(200)}` : `long-${n}`.padEnd(250_000)
        const quantity = random.below(30) + 1
        if (!expected.outcomes.has(id)) {
          expected.outcomes.set(id, quantity <= expected.stock ? 'filled' : 'refused')
          if (quantity <= expected.stock) expected.stock -= quantity
        }
        expect(await store.order(id, quantity)).toBe(expected.outcomes.get(id))
      }

      const goal = store.wal.committedIndex - (run < 20 ? 1 + random.below(19) : 0)
      for await (const { index } of consumer) {
        if (index > mirrored.length) mirrored.push(index)
        if (index % 7 === 0) await consumer.checkpoint(index)
        if (index < goal) continue
        await turns(random.below(10))
        disk = disk.killImage({ seed: run })
        break
      }
      if (run === 20) expect(store.wal.firstIndex).toBeGreaterThan(1)
      await store.close()
    }
    expect(mirrored).toEqual(range(1, 21 * 20))
  })
})
