// A restart repeats nothing for the keys that were not failing.

import { describe, expect, it, vi } from 'vitest'
import { health } from '../../src/api/health.js'
import { readCheckpoint } from '../../src/checkpoints/checkpoint-file.js'
import { decodeHint, encodeHint, hintUpTo, validHint } from '../../src/checkpoints/hint.js'
import { WalError } from '../../src/common/errors.js'
import { internalsOf } from '../../src/common/internals.js'
import type { Entry } from '../../src/common/types/entries.js'
import { restoreWal, shipWal } from '../../src/extensions/ship/index.js'
import { range } from '../helpers/consumers/logs.js'
import { fillKeys, keep, keysDown, odd, recordingLogger } from '../helpers/consumers/runs.js'
import { type LogOptions, openLog } from '../helpers/open-log.js'
import { MemoryStore } from '../helpers/ship/memory-store.js'
import { until, walError } from '../helpers/waiting.js'

describe('the next run', () => {
  /** Leaves a checkpoint at 0, with key 'down' unfinished from entry 1 and key 'up' done. */
  async function withHint(logOptions?: LogOptions) {
    const fixture = await keysDown(['down'], logOptions)
    await fillKeys(fixture.wal, 200, ['down', 'up'])
    const { consumer } = fixture.run(fixture.wal)
    await fixture.sentAll(100)
    await consumer.stop()
    fixture.revive()
    return { ...fixture, consumer }
  }

  it('repeats nothing after a clean restart', async () => {
    const { wal, open, sink, run } = await withHint()
    await wal.close()
    await run(await open()).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100))
  })

  it.each([
    ['some of its entries were deleted', 101, [{ firstIndex: 1, lastIndex: 100, key: 'down' }], odd(100).slice(50)],
    ['all of its entries were deleted', 201, [{ firstIndex: 1, lastIndex: 199 }], []],
  ])('repeats nothing for the other keys if, between the runs, %s', async (_, firstIndex, lost, sent) => {
    const { wal, open, sink, run } = await withHint()
    await wal.append('hook', { key: 'up' })
    await wal.truncateBefore(firstIndex, { keepHeld: false })
    await wal.close()

    const onLost = vi.fn()
    await run(await open(), { onLost }).consumer.waitForCaughtUp()
    expect([onLost.mock.calls.flat(), sink.sent.toSorted((a, b) => a - b)]).toEqual([lost, [...sent, 201]])
  })

  it('repeats nothing for the other keys if the failing key was erased between the runs', async () => {
    const { wal, sink, run, sentAll, revive } = await keysDown(['down'])
    await fillKeys(wal, 200, ['down', 'up'])
    await wal.deleteKey('down', 'erased')
    const { consumer } = run(wal)
    await sentAll(100)
    await consumer.stop()
    await wal.compact({ upTo: 201 })

    revive()
    await run(wal).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual([201])
  })

  it('repeats nothing for the other keys in a restore from an archive, if the failing key was erased', async () => {
    const { fs, wal, sink, run, sentAll, revive } = await keysDown(['down'])
    await fillKeys(wal, 200, ['down', 'up'])
    const { consumer } = run(wal)
    await sentAll(100)
    await consumer.stop()
    await wal.compact({ upTo: await wal.deleteKey('down', 'erased') })
    const store = new MemoryStore()
    await (await shipWal(wal, store)).close()
    await restoreWal(store, '/restored', { fileSystem: fs })

    revive()
    await run(keep(await openLog(fs, { directory: '/restored' }))).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual([201])
  })

  it('repeats nothing if entries are deleted while it looks for the unfinished ones', async () => {
    const { wal, sink, run } = await withHint()
    const { log } = internalsOf(wal)!
    const openCursor = log.cursor.bind(log)
    vi.spyOn(log, 'cursor').mockImplementation(options => {
      const cursor = openCursor(options)
      const next = cursor.next.bind(cursor)
      if (!options?.live) cursor.next = () => wal.truncateBefore(101, { keepHeld: false }).then(() => next())
      return cursor
    })

    await run(wal, { onLost() {} }).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100).slice(50))
  })

  it('repeats nothing if the failing key is erased while it looks for the unfinished entries', async () => {
    const { wal, sink, run } = await withHint()
    const upTo = await wal.deleteKey('down', 'erased')
    const { log } = internalsOf(wal)!
    const getStored = log.getStored.bind(log)
    vi.spyOn(log, 'getStored').mockImplementationOnce((...args) =>
      getStored(...args).finally(() => wal.compact({ upTo })),
    )

    await run(wal).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual([201])
  })

  it("skips only the bad entry with the runbook's onError, although another key is behind it", async () => {
    const { wal, sink, run } = await withHint()
    const bad = await wal.append('hook', { key: 'bad' })
    sink.down.add('bad')
    const { consumer } = run(wal, { onError: (_, [entry]) => (entry?.index === bad ? 'skip' : 'stop') })
    await consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100))
  })

  it('logs a warning if entries that it has processed beyond the checkpoint were truncated', async () => {
    const { lines, logger } = recordingLogger()
    const { wal, run } = await withHint({ logger })
    await wal.truncateAfter(100)
    await run(wal).consumer.waitForCaughtUp()
    expect(lines).toContainEqual(expect.stringContaining('may no longer have'))
  })

  it('repeats nothing for the other keys however soon the log closes', async () => {
    const { wal, open, sink, run } = await withHint({ readCacheBytes: 0 })
    sink.down.add('down')
    await wal.close()
    for (const ticks of range(0, 60)) {
      const reopened = await open()
      const { running } = run(reopened)
      for (let i = 0; i < 3 * ticks; i++) await undefined
      await Promise.all([reopened.close(), running])
    }

    sink.down.clear()
    await run(await open()).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100))
  })

  it('keeps the hint if closing the log ends the search for the unfinished entries before it stops the run', async () => {
    const { wal, open, sink, run } = await withHint()
    const { log } = internalsOf(wal)!
    const openCursor = log.cursor.bind(log)
    const next = () => {
      void wal.close()
      return Promise.reject(new WalError('WAL_CLOSED', 'The log is closed.'))
    }
    vi.spyOn(log, 'cursor').mockImplementation(options =>
      Object.assign(openCursor(options), !options?.live && { next }),
    )
    await run(wal).running
    await wal.close()

    await run(await open()).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100))
  })

  it('keeps the hint if a read fails while it looks for the unfinished entries', async () => {
    const { wal, sink, run } = await withHint()
    const { log } = internalsOf(wal)!
    const openCursor = log.cursor.bind(log)
    const fail = () => Promise.reject(new WalError('WAL_IO', 'EIO'))
    const spy = vi
      .spyOn(log, 'cursor')
      .mockImplementation(options => Object.assign(openCursor(options), !options?.live && { next: fail }))
    await walError(run(wal).running, 'WAL_IO')

    spy.mockRestore()
    await run(wal).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100))
  })

  it('is healthy with a key that still fails, until it stalls', async () => {
    const { wal, clock, run, sentAll } = await keysDown(['down'])
    await fillKeys(wal, 2, ['down', 'up'])
    const { consumer } = run(wal)
    await sentAll(1)
    clock.advance(3_600_000)
    await consumer.stop()

    run(wal)
    expect(health(wal).reasons).toEqual([])
    await until(() => wal.consumers()[0]!.retries?.[0]?.error !== undefined)
    expect(health(wal).reasons).toEqual([])
    clock.advance(60_000)
    expect(health(wal).ok).toBe(false)
  })

  it('repeats nothing after close() with more keys than are reported at once', async () => {
    const keys = range(1, 200).map(String)
    const { wal, open, sink, run, sentAll, revive } = await keysDown(keys)
    await fillKeys(wal, 230, [...keys, ...Array(30).fill('up')])
    run(wal)
    await sentAll(30)
    await wal.close()

    revive()
    await run(await open()).consumer.waitForCaughtUp()
    expect(sink.sent.toSorted((a, b) => a - b)).toEqual(range(1, 200))
  })

  it('repeats nothing if stop() comes as a key finishes the entries that it has in memory', async () => {
    const { wal, sink, run, consumer } = await withHint()
    const send = ([entry]: readonly Entry<string>[]) => {
      if (sink.sent.push(entry!.index) === 32) void consumer.stop()
    }
    await consumer.run(send, { concurrency: 4 })
    await run(wal).consumer.waitForCaughtUp()
    expect(sink.sent).toEqual(odd(100))
  })

  it('repeats everything after the checkpoint without concurrency', async () => {
    const options = { concurrency: undefined, chunkMaxEntries: 1 }
    const { wal, sink, run } = await withHint()
    await run(wal, options).consumer.waitForCaughtUp()
    expect(sink.sent).toHaveLength(200)
  })

  it('repeats everything if a filter hides the entry that tells it the key', async () => {
    const { wal, sink, run } = await withHint()
    await run(wal, {}, { filterMetadata: ({ index }) => index !== 1 }).consumer.waitForCaughtUp()
    expect(sink.sent).toHaveLength(199)
  })

  it('repeats everything after seek()', async () => {
    const { wal, sink, run, consumer } = await withHint()
    await consumer.seek(1)
    await run(wal).consumer.waitForCaughtUp()
    expect(sink.sent).toHaveLength(200)
  })

  it('delivers the entries that have replaced truncated ones, and repeats none of the others', async () => {
    const { wal, sink, run } = await withHint()
    await wal.truncateAfter(100)
    await fillKeys(wal, 150, ['up'])
    await run(wal).consumer.waitForCaughtUp()
    expect(sink.sent.toSorted((a, b) => a - b)).toEqual([...odd(50), ...range(101, 250)])
  })

  it.each([false, true])('shortens the hint if a truncation overtakes the restart (compacted: %s)', async compacts => {
    const { wal, sink, run, sentAll, revive } = await keysDown(['down', 'late'])
    await wal.append('erased', { key: 'up' })
    await wal.deleteKey('up', 'deleted')
    if (compacts) await wal.compact()
    await fillKeys(wal, 100, ['down', 'up'])
    await fillKeys(wal, 2, ['late', 'up'])
    const { consumer } = run(wal)
    await until(() => sink.sent.includes(104))
    await consumer.stop()
    revive()

    // The search starts by reading the oldest head, or with a scan that has an end.
    const { log } = internalsOf(wal)!
    const [getStored, cursor] = [log.getStored.bind(log), log.cursor.bind(log)]
    let truncation: Promise<void> | undefined
    const truncate = () => (truncation ??= wal.truncateAfter(102))
    vi.spyOn(log, 'getStored').mockImplementation((...args) => truncate().then(() => getStored(...args)))
    vi.spyOn(log, 'cursor').mockImplementation(options => {
      const opened = cursor(options)
      const next = opened.next.bind(opened)
      if (!options?.live) opened.next = () => truncate().then(() => next())
      return opened
    })

    const { running } = run(wal, { chunkMaxEntries: 1 })
    await Promise.race([running, sentAll(50)])
    expect(sink.sent).toEqual(odd(51).slice(1))
  })

  it('finds a stored hint that ends at the durable index, unless the checkpoint was flushed', async () => {
    const { wal, fs, clock, run, sentAll } = await keysDown(['down'], { sync: 'never' })
    const hintEnd = () => {
      const stored = readCheckpoint(fs, '/log/consumers/hooks')
      return stored.kind === 'ok' ? stored.position.hint?.position.index : undefined
    }
    await fillKeys(wal, 10, ['down', 'up'])
    await wal.sync()
    await fillKeys(wal, 10, ['down', 'up'])
    const { consumer } = run(wal)
    await sentAll(10)
    clock.advance(100)
    await until(() => hintEnd() !== undefined)
    expect([hintEnd(), wal.durableIndex]).toEqual([10, 10])

    await consumer.stop()
    expect([hintEnd(), wal.durableIndex]).toEqual([20, 20])
  })
})

describe('the hint', () => {
  const epoch = { counter: 3, id: '00112233445566ff', startIndex: 1 }
  const at = (index: number) => ({ index, epochCounter: epoch.counter, epochId: epoch.id })
  const hint = { position: at(99), heads: [8, 12], retrying: [8] }

  it('is stored as the format specification says', () => {
    const bytes = Buffer.concat([Buffer.from(epoch.id, 'hex'), Buffer.of(3, 3, 8, 176, 1)])
    expect(encodeHint({ ...hint, heads: [12, 8] }, 7, 100)).toEqual(bytes)
    expect(decodeHint(bytes, 7)).toEqual(hint)
  })

  it('is followed by the tails that fit', () => {
    const withTails = { ...hint, tails: [98, 12] }
    const bytes = Buffer.concat([encodeHint(hint, 7, 100), Buffer.of(0, 4, 1)])
    expect(encodeHint({ ...hint, heads: [12, 8], tails: [12, 98] }, 7, 100)).toEqual(bytes)
    expect(decodeHint(bytes, 7)).toEqual(withTails)
    expect(decodeHint(encodeHint(withTails, 7, 22), 7)).toEqual({ ...hint, tails: [98, 0] })
  })

  it('has room for the tails of 1,024 busy keys, however long their backlogs are', () => {
    const heads = range(8, 1031)
    const busy = { position: at(5_000_000), heads, tails: heads.map(head => 5_000_000 - 5 * head), retrying: heads }
    expect(decodeHint(encodeHint(busy, 7, 4000), 7)).toEqual(busy)
  })

  it('forgets a tail that the log no longer has', () => {
    expect(hintUpTo({ ...hint, tails: [98, 12] }, 50, [epoch])!.tails).toEqual([0, 12])
  })

  it('ends before the first head that does not fit, for every size of the slot', () => {
    const heads = [8, 12, 5000, 2 ** 40, 2 ** 40 + 1]
    const large = { position: at(2 ** 50), heads, retrying: [12, 2 ** 40] }
    const ends = new Set<number | undefined>()
    for (const maxBytes of range(0, 40)) {
      const bytes = encodeHint(large, 7, maxBytes)
      const decoded = decodeHint(bytes, 7)
      expect(bytes.length).toBeLessThanOrEqual(maxBytes)
      if (decoded !== undefined) expect(decoded).toEqual(hintUpTo(large, decoded.position.index, [epoch]))
      ends.add(decoded?.position.index)
    }
    expect([...ends]).toEqual([undefined, 11, 4999, 2 ** 40 - 1, 2 ** 40, 2 ** 50])
  })

  it('is dropped if its epoch is from another history', () => {
    expect(hintUpTo(hint, 200, [{ ...epoch, id: 'f'.repeat(16), startIndex: 150 }])).toBeUndefined()
  })

  it.each([
    { heads: [] },
    { heads: [9] },
    { heads: [8, 8] },
    { heads: [7, 8] },
    { heads: [8, 100] },
    { position: 5 },
    { tails: [7] },
    { tails: [100] },
  ])('is ignored with %j', change => expect(validHint({ ...hint, ...change }, 7)).toBeUndefined())
})
