import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { copyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { followWal, health, json } from '../../../src/index.js'
import { until, walError } from '../../helpers/waiting.js'
import {
  block,
  catchUp,
  closeAfterTest,
  count,
  dataOf,
  feed,
  logAt,
  memoryLog,
  type Step,
  setUp,
  storeOn,
  upTo,
} from './helpers.js'

describe('a step', () => {
  it.each([
    [undefined, 20],
    [false, 22],
  ])('that throws stops the run there (wholeBatches: %s), and new code continues', async (wholeBatches, committed) => {
    const { store, input, output } = await setUp(20)
    await input.appendBatch(upTo(5), { key: 'k' })
    const cause = new Error('bad entry')
    const step: Step = (entry, tx) => {
      count(entry, tx)
      if (entry.index === 23) throw cause
    }
    await expect(catchUp(store, input, step, { wholeBatches })).rejects.toMatchObject({ index: 23, key: 'k', cause })
    expect(store.get('n')).toBe(committed)
    await catchUp(store, input)
    expect(await dataOf(output)).toEqual(upTo(25))
  })

  it.each<[string, Step]>([
    ['is an async function', async () => undefined],
    ['returned a promise', () => Promise.reject(new Error('must not be unhandled'))],
    ['returned an array', ({ data }) => [data]],
  ])('is refused if it %s', async (problem, step) => {
    const { store, input } = await setUp(3)
    await expect(catchUp(store, input, step)).rejects.toThrow(problem)
    await catchUp(store, input)
    expect(store.get('n')).toBe(3)
  })

  it('that throws runs again only after a turn of the event loop', async () => {
    const { store, input } = await setUp(64)
    let isSameTurn = false
    const step: Step = () => {
      if (isSameTurn) return
      isSameTurn = true
      setImmediate(() => (isSameTurn = false))
      throw new Error('bad entry')
    }
    await expect(catchUp(store, input, step)).rejects.toMatchObject({ index: 1 })
  })

  it('that is slow is committed in portions, which end with a batch', async () => {
    const { store, input, output } = await setUp()
    for (const _ of upTo(4)) await input.appendBatch(upTo(3))
    const committed: number[] = []
    store.on('change', () => committed.push(store.get('n')))
    await catchUp(store, input, (entry, tx) => {
      block(30)
      count(entry, tx)
    })
    expect([committed, await dataOf(output)]).toEqual([[3, 6, 9, 12], upTo(12)])
  })

  it('that is slow does not make close() wait for the backlog, and the checkpoint follows it', async () => {
    const { store, input, output } = await setUp(1000)
    const running = store.process(input, 'job', (entry, tx) => {
      block(60)
      count(entry, tx)
    })
    await input.waitForProcessed('job', 1)
    await Promise.all([store.close(), running])
    expect(output.lastIndex).toBeLessThan(1000)
    expect(input.consumers()).toMatchObject([{ checkpointIndex: output.lastIndex }])
  })

  it.each(['filter', 'filterMetadata'])('fails if its %s reads the store', async option => {
    const { store, input } = await setUp(4)
    await expect(catchUp(store, input, count, { [option]: () => !store.has('n') })).rejects.toThrow(
      'inside a transaction',
    )
  })

  it('loses no result by catching the error of a batch that is too large', async () => {
    const { store, input, output } = await setUp(100, { maxBatchBytes: 4096, maxEntryBytes: 4096 })
    await catchUp(store, input, (_entry, tx) => {
      try {
        tx.emit('x'.repeat(500))
      } catch {
        tx.set('caught', true)
      }
    })
    expect([output.lastIndex, store.keys()]).toEqual([100, []])
  })
})

describe('the position', () => {
  it('passes entries that were erased or filtered', async () => {
    const { store, input } = await setUp()
    for (const key of ['kept', 'erased']) {
      await feed(input, 3, key)
      await input.rotate()
    }
    await input.deleteKey('erased', 0)
    await input.compact()
    await catchUp(store, input)
    await feed(input, 5)
    await catchUp(store, input, count, { filter: () => false })
    await input.truncateBefore(input.lastIndex + 1)
    await feed(input, 1)
    await catchUp(store, input)
    expect(store.get('n')).toBe(5)
  })

  it('does not depend on the checkpoint', async () => {
    const { store, input } = await setUp(5)
    await input.consumer('job').checkpoint(5)
    await catchUp(store, input)
    await input.deleteConsumer('job')
    await catchUp(store, input, count, { from: 1 })
    expect(store.get('n')).toBe(5)
  })

  it('refuses an input that was truncated or replaced', async () => {
    const { store, input } = await setUp(5)
    await catchUp(store, input)
    await input.truncateAfter(3)
    for (const log of [input, await memoryLog()]) {
      await feed(log, 10)
      expect((await walError(catchUp(store, log), 'WAL_TRUNCATED')).message).not.toContain('seek()')
      expect((await walError(log.waitForProcessed('job', 10), 'WAL_TRUNCATED')).message).not.toContain('seek()')
    }
    await walError(catchUp(store, input, count, { name: 'renamed' }), 'WAL_MISMATCH')
    expect(store.get('n')).toBe(5)
  })

  it('continues on a copy of the input as the error advises', async () => {
    const [{ store, input }, copy] = [await setUp(5), await memoryLog()]
    await catchUp(store, input)
    await feed(input, 3)
    await copyWal(input, copy)
    const { message } = await walError(catchUp(store, copy), 'WAL_TRUNCATED')
    await catchUp(store, copy, count, { name: 'copy', from: Number(/from: (\d+)/.exec(message)?.[1]) })
    expect(store.get('n')).toBe(8)
  })

  it.each([0, 5])('keeps a `from` after %i entries, although none has been processed', async entries => {
    const fileSystem = new SimulatedFileSystem()
    const [{ store, changelog, output }, input] = [await setUp(), await logAt(fileSystem, '/in')]
    await walError(store.process(input, 'job', count, { from: 50 }), 'WAL_INDEX_OUT_OF_RANGE')
    const fed = feed(input, entries)
    await Promise.all([fed, store.process(input, 'job', count, { from: input.lastIndex + 1 }), store.close()])
    await input.close()

    const reopened = await logAt(fileSystem, '/in')
    await feed(reopened, 3)
    await catchUp(await storeOn(changelog, output), reopened, count, { from: reopened.lastIndex + 1 })
    expect(await dataOf(output)).toEqual(upTo(3))
  })

  it.each([0, 5])('refuses `from` if the name has a checkpoint at %i, but the changelog has lost it', async entries => {
    const [{ store, input }, restored] = [await setUp(entries), (await setUp()).store]
    await catchUp(store, input, count, { from: 1 })
    await feed(input, 3)
    await walError(catchUp(restored, input, count, { from: entries + 3 }), 'WAL_MISMATCH')
    await catchUp(restored, input, count, { from: entries + 1 })
    expect(restored.get('n')).toBe(3)
  })

  it('rejects if a full log has kept its `from` from being stored', async () => {
    const { store, input, changelog } = await setUp(3)
    changelog.setDisk('full')
    const running = store.process(input, 'job', count, { from: 4 })
    await once(changelog, 'pause')
    await store.close()
    expect((await walError(running, 'WAL_NO_SPACE')).message).toContain('from: 4')
  })

  it('refuses a `from` after entries that wait for space in the input', async () => {
    const { store, input } = await setUp(3)
    input.setDisk('full')
    input.append(4).catch(() => undefined)
    await once(input, 'pause')
    await Promise.all([walError(store.process(input, 'job', count, { from: 5 }), 'WAL_NO_SPACE'), store.close()])
  })

  it('refuses a new name without `from` on a copy of the input', async () => {
    const [{ store, input }, copy] = [await setUp(5), await memoryLog()]
    await catchUp(store, input)
    await copyWal(input, copy)
    await walError(catchUp(store, copy, count, { name: 'copy' }), 'WAL_MISMATCH')
    await catchUp(store, await memoryLog(), count, { name: 'unrelated' })
  })

  it('accepts a new name for another log whose checkpoint is in the same directory', async () => {
    const fileSystem = new SimulatedFileSystem()
    const { store } = await setUp()
    for (const name of ['orders', 'payments']) {
      const input = await logAt(fileSystem, `/${name}`)
      await feed(input, 2)
      const follower = closeAfterTest(await followWal(input.directory, { fileSystem, encoding: json() }))
      const counted = store.get('n') ?? 0
      const running = store.process(follower, name, count, { directory: '/checkpoints' })
      await Promise.race([running, until(() => store.get('n') === counted + 2)])
    }
  })

  it('refuses the second of two new names that start together, unless it has `from`', async () => {
    const { store, input, changelog, output } = await setUp()
    const running = [store.process(input, 'first', count)]
    await walError(store.process(input, 'second', count), 'WAL_MISMATCH')
    running.push(store.process(input, 'second', count, { from: 1 }))
    await Promise.all([store.close(), ...running])

    // Only the second name has a position now.
    await feed(input, 2)
    const reopened = await storeOn(changelog, output)
    for (const name of ['first', 'second']) await catchUp(reopened, input, count, { name })
    expect(reopened.get('n')).toBe(4)
  })

  it('refuses another keyPrefix, and a new name for the same entries unless it has `from`', async () => {
    const { store, input } = await setUp()
    for (const key of ['order/eu', 'order/us']) await feed(input, 2, key)
    await catchUp(store, input, count, { keyPrefix: 'order/eu' })
    await input.deleteConsumer('job')
    await walError(catchUp(store, input, count, { keyPrefix: 'order/' }), 'WAL_MISMATCH')
    await walError(catchUp(store, input, count, { name: 'all' }), 'WAL_MISMATCH')

    await catchUp(store, input, count, { name: 'us', keyPrefix: 'order/us' })
    await feed(input, 1)
    await catchUp(store, input, count, { name: 'all', from: 5 })
    expect(store.get('n')).toBe(5)
  })

  it('needs `from` if the input has a startIndex, or has lost its first entries', async () => {
    const input = await memoryLog({ startIndex: 100 })
    await feed(input, 5)
    const [first, second] = [(await setUp()).store, (await setUp()).store]
    await walError(catchUp(first, input), 'WAL_TRUNCATED')
    await catchUp(first, input, count, { from: 100 })
    await input.truncateBefore(103)
    await input.deleteConsumer('job')
    await walError(catchUp(second, input), 'WAL_TRUNCATED')
    await catchUp(second, input, count, { from: 103 })
    expect([first.get('n'), second.get('n')]).toEqual([5, 2])
  })

  it.each([1, 8])('refuses a seek of its consumer to %i', async index => {
    const { store, input } = await setUp(5)
    const running = walError(store.process(input, 'job', count), 'WAL_MISMATCH')
    await input.waitForProcessed('job', 5)
    const fed = feed(input, 5)
    await input.consumer('job').seek(index)
    await Promise.all([running, fed])
    expect(store.get('n')).toBe(5)
  })
})

describe('process()', () => {
  it.each([{ from: 'start' }, { from: 0 }, { retry: {} }, { chunkMaxBytes: 0 }])('refuses %o', async options => {
    const { store, input } = await setUp(1)
    await walError(store.process(input, 'job', count, options as never), 'WAL_INVALID_OPTION')
    expect(input.consumers()).toEqual([])
  })

  it('resolves if its signal is already aborted', async () => {
    const { store, input } = await setUp(1)
    await store.process(input, 'job', count, { signal: AbortSignal.abort() })
    expect([store.keys(), health(store).ok]).toEqual([[], true])
  })

  it('refuses its own logs as input, also through a follower', async () => {
    const fileSystem = new SimulatedFileSystem()
    const [changelog, output] = [await logAt(fileSystem, '/state'), await logAt(fileSystem, '/out')]
    const follower = closeAfterTest(await followWal('/out', { fileSystem, encoding: json() }))
    const store = await storeOn(changelog, output)
    for (const log of [changelog, output, follower])
      await expect(store.process(log, 'job', count)).rejects.toThrow('its own changelog or output')
  })

  it('refuses a name that is running, and leaves that run alone', async () => {
    const [{ store, input }, other] = [await setUp(5), await setUp()]
    const running = store.process(input, 'job', count)
    await input.waitForProcessed('job', 5)
    await walError(store.process(input, 'job', count), 'WAL_CONSUMER_ACTIVE')
    expect(health(store).ok).toBe(true)
    await walError(store.process(other.input, 'job', count), 'WAL_CONSUMER_ACTIVE')
    await walError(other.store.process(input, 'job', count), 'WAL_CONSUMER_ACTIVE')
    await input.waitForProcessed('job', await input.append(6))
    await Promise.all([store.close(), running])
  })

  it('finishes the commit that an abort interrupts, and does not repeat it', async () => {
    const { store, input, output } = await setUp(5)
    const stop = new AbortController()
    output.setDisk('held')
    const running = store.process(input, 'job', count, { signal: stop.signal })
    await until(() => output.lastIndex > 0)
    stop.abort()
    output.setDisk('ok')
    await running
    await catchUp(store, input)
    expect(await dataOf(output)).toEqual(upTo(5))
  })

  it('waits for the reader of a bounded output', async () => {
    const { store, input, output } = await setUp(60, { retention: { maxBytes: 2 ** 18, holdForConsumers: ['reader'] } })
    const running = catchUp(store, input, ({ data }, tx) => tx.emit(`${data}`.padEnd(10_000)))
    await once(output, 'pause')
    const seen: number[] = []
    void output.consumer('reader').run(entries => seen.push(...entries.map(({ data }) => Number(data))))
    await running
    await output.waitForProcessed('reader', 60)
    expect(seen).toEqual(upTo(60))
  })

  it.each(['signal', 'input', 'store'] as const)('is ended by its %s while the output is full', async which => {
    const { store, input, output } = await setUp(5)
    const stop = new AbortController()
    output.setDisk('full')
    const running = store.process(input, 'job', count, { signal: stop.signal })
    await once(output, 'pause')
    await Promise.all([running, which === 'signal' ? stop.abort() : { input, store }[which].close()])
    expect(input.consumers()).toMatchObject([{ state: 'idle', checkpointIndex: 0 }])
  })

  it('keeps the name of an aborted run until its commit has found space', async () => {
    const { store, input, changelog, output } = await setUp(5)
    const stop = new AbortController()
    output.setDisk('full')
    changelog.once('commit', () => stop.abort())
    await store.process(input, 'job', count, { signal: stop.signal })
    await walError(catchUp(store, input), 'WAL_CONSUMER_ACTIVE')

    output.setDisk('ok')
    await output.resume()
    await store.update(tx => tx.set('later', true))
    await catchUp(store, input)
    expect(await dataOf(output)).toEqual(upTo(5))
  })

  it('rejects if the store fails while the input is idle', async () => {
    const { store, input, changelog } = await setUp()
    const running = store.process(input, 'job', count)
    changelog.setDisk('broken')
    await Promise.all([running, store.update(tx => tx.set('a', 1))].map(call => walError(call, 'WAL_FAILED')))
  })

  it.each(['store', 'input'] as const)('resolves if the %s is closed together with the changelog', async which => {
    const { store, input, changelog, [which]: closable } = await setUp()
    const running = store.process(input, 'job', count)
    await Promise.all([closable.close(), changelog.close(), expect(running).resolves.toBeUndefined()])
  })
})
