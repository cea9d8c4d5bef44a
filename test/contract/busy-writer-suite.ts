import { on, once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { lastValueFrom, of, take, toArray } from 'rxjs'
import { describe, expect, test } from 'vitest'
import type { Entry } from '../../src/common/types/entries.js'
import type { Wal, WalFollower } from '../../src/common/types/log.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { copyWal } from '../../src/extensions/admin/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { text } from '../../src/index.js'
import { appendTo, observe } from '../../src/rxjs.js'
import { collectData, collectEntries, collectIndexes, range, type SimulatedFixture } from '../helpers/log-fixture.js'
import { rejection, walError } from '../helpers/waiting.js'

type Operation = (wal: Wal<string>, round: number, fixture: SimulatedFixture) => Promise<unknown>

/** Background entries contain a colon. */
const ownData = async (wal: Wal<string>, from: number) =>
  (await collectData(wal.replay({ from }))).filter(data => !data.includes(':'))
const indexesOf = (entries: readonly Entry<string>[]) => entries.map(({ index }) => index)

/**
 * Repeats the other contract suites' behaviors while producers append to the same log without pause. Their tests cannot
 * run that way unchanged, because they assert absolute indexes.
 */
export function busyWriterSuite(createFixture: () => SimulatedFixture): void {
  /** Runs `operation` several times, then checks that a reopened log has every acknowledged entry that it should. */
  function testWhileBusy(title: string, operation: Operation, options?: WalOptions): void {
    test(title, async () => {
      const fixture = createFixture()
      const wal = await fixture.open(options)
      const acknowledged = new Map<number, string>()
      const producers = range(1, 4).map(async producer => {
        for (let n = 0; wal.status === 'open' || wal.status === 'paused'; n++) {
          while (wal.status === 'paused' || wal.writableNeedDrain) await wal.drained()
          const data = `${producer}:${n}`
          acknowledged.set(await wal.append(data, { key: producer === 1 ? 'busy' : undefined }), data)
          fixture.clock.advance(1)
        }
      })
      for (const round of range(1, 5)) {
        await wal.waitForCommit(wal.lastIndex + 10)
        await operation(wal, round, fixture)
      }
      await Promise.all([wal.close(), ...producers])
      const entries = await collectEntries((await fixture.open()).replay())
      expect(entries.map(({ index }) => index)).toEqual(range(wal.firstIndex, wal.lastIndex))
      const stored = entries.filter(({ data }) => data.includes(':')).map(({ index, data }) => [index, data] as const)
      const retained = [...acknowledged].filter(([index]) => index >= wal.firstIndex && index <= wal.lastIndex)
      expect(new Map(stored)).toEqual(new Map(retained))
    })
  }

  /** Runs a test of the read API on the writer, and again on a follower. */
  function testReaders(title: string, read: (log: WalFollower<string>, wal: Wal<string>) => Promise<unknown>): void {
    testWhileBusy(title, wal => read(wal, wal))
    testWhileBusy(`follower: ${title}`, async (wal, _, fixture) => {
      const follower = await fixture.follow()
      await follower.waitForCommit(wal.committedIndex)
      await read(follower, wal).finally(() => follower.close())
    })
  }

  describe('during continuous appends', () => {
    testWhileBusy('truncateBefore(committedIndex + 1) keeps later entries', wal =>
      wal.truncateBefore(wal.committedIndex + 1, { keepHeld: false }),
    )
    testWhileBusy('truncateBefore(lastIndex + 1) keeps later entries', wal =>
      wal.truncateBefore(wal.lastIndex + 1, { keepHeld: false }),
    )
    testWhileBusy('truncateAfter() keeps the entries that reuse its indexes', wal =>
      wal.truncateAfter(wal.committedIndex - 2),
    )
    testWhileBusy('reset() keeps the entries appended after it', wal => wal.reset(3))

    testWhileBusy('sync() and drained() resolve', async wal => {
      const { lastIndex } = wal
      await Promise.all([wal.sync(), wal.drained()])
      expect(wal.durableIndex).toBeGreaterThanOrEqual(lastIndex)
    })

    testWhileBusy('batches and transactions are contiguous', async wal => {
      const transaction = wal.transaction()
      transaction.append('a')
      const batch = await wal.appendBatch(['a', 'b'])
      transaction.append('b')
      for (const { firstIndex, lastIndex } of [batch, await transaction.commit()])
        expect(await wal.getRange(firstIndex, lastIndex)).toMatchObject([{ data: 'a' }, { data: 'b' }])
    })

    testWhileBusy('replays end where the log ended when they started', async wal => {
      const expected = range(1, wal.committedIndex)
      const replays = [wal.replay(), wal.replay({ from: { timestamp: 0 } }), wal.replay({ reverse: true })]
      expect(await Promise.all(replays.map(collectIndexes))).toEqual([expected, expected, expected.toReversed()])
    })

    testReaders('a tail delivers every index in order', async wal => {
      const to = wal.lastIndex + 20
      const indexes: number[] = []
      for await (const { index } of wal.tail()) if (indexes.push(index) === to) break
      expect(indexes).toEqual(range(1, to))
    })

    testWhileBusy('a pipeline finishes with its entries in order', async wal => {
      const from = wal.lastIndex + 1
      await pipeline(Readable.from(['a', 'b', 'c']), wal.writable())
      expect(await ownData(wal, from)).toEqual(['a', 'b', 'c'])
    })

    testWhileBusy('checkpoints are stored', async wal => {
      const { committedIndex } = wal
      await wal.consumer('view').checkpoint(committedIndex)
      expect(wal.consumer('view').checkpointIndex).toBe(committedIndex)
    })

    testWhileBusy('rejected appends store nothing', async wal => {
      const from = wal.lastIndex
      const signal = AbortSignal.abort()
      const transaction = wal.transaction()
      transaction.append('rolled back')
      await walError(wal.append('outdated', { expectedLastIndex: from - 1 }), 'WAL_WRONG_EXPECTED_INDEX')
      await expect(wal.appendBatch(['valid', 1 as never])).rejects.toThrow(TypeError)
      expect(await rejection(wal.append('aborted', { signal }))).toBe(signal.reason)
      transaction.rollback()
      await wal.append('stored', { expectedLastIndex: wal.lastIndex })
      expect(await ownData(wal, from)).toEqual(['stored'])
    })

    testWhileBusy('waits resolve at their index and honor signal', async wal => {
      const index = wal.submit('a')
      const controller = new AbortController()
      const aborted = rejection(wal.waitForCommit(2 ** 50, { signal: controller.signal }))
      await wal.waitForDurable(index)
      expect(wal.durableIndex).toBeGreaterThanOrEqual(index)
      controller.abort()
      expect(await aborted).toBe(controller.signal.reason)
    })

    testWhileBusy("'commit' events have no gaps or overlaps", async wal => {
      const seen: number[] = []
      for await (const [{ firstIndex, lastIndex }] of on(wal, 'commit'))
        if (seen.push(...range(firstIndex, lastIndex)) > 20) break
      expect(seen).toEqual(range(seen[0]!, seen.at(-1)!))
    })

    testWhileBusy(
      'a pipeline finishes under backpressure',
      async wal => {
        const from = wal.lastIndex + 1
        const data = range(1, 8).map(n => `${n}`.repeat(1000))
        await pipeline(data, wal.writable())
        expect(await ownData(wal, from)).toEqual(data)
      },
      { highWaterMark: 2048 },
    )

    testWhileBusy('a full log pauses, and resumes after truncateBefore()', async (wal, _, { setDisk }) => {
      setDisk('full')
      await once(wal, 'pause')
      setDisk('ok')
      await wal.truncateBefore(wal.committedIndex + 1, { keepHeld: false })
      expect(wal.status).toBe('open')
    })

    testWhileBusy('transform() and appendTo() emit only their own entries', async wal => {
      const transformed = await Readable.from(['a', 'b']).pipe(wal.transform()).toArray()
      const entries = [...transformed, ...(await lastValueFrom(of('c', 'd').pipe(appendTo(wal), toArray())))]
      expect(entries.map(({ data }) => data)).toEqual(['a', 'b', 'c', 'd'])
      expect(await wal.getMany(indexesOf(entries))).toEqual(entries)
    })

    testWhileBusy('one of several appends with the same expectedVersion succeeds', async (wal, round) => {
      const appends = range(1, 3).map(() => wal.append('a', { key: 'own', expectedVersion: round - 1 }))
      const conflict = { reason: { code: 'WAL_WRONG_EXPECTED_VERSION' } }
      expect(await Promise.allSettled(appends)).toMatchObject([{ status: 'fulfilled' }, conflict, conflict])
      expect(await wal.version('own')).toBe(round)
    })

    testWhileBusy('a producer skips its stored chunks after they are truncated', async (wal, round) => {
      await wal.truncateBefore(wal.committedIndex + 1, { keepHeld: false })
      await pipeline(range(1, round).map(String), wal.writable({ producer: { id: 'import' } }))
      expect(await ownData(wal, wal.firstIndex)).toEqual([`${round}`])
    })

    testWhileBusy('deleteProducer() makes a sequence reusable', async wal => {
      const producer = { id: 'once', sequence: 1 }
      await wal.append('a', { producer })
      await walError(wal.append('a', { producer }), 'WAL_DUPLICATE')
      await wal.deleteProducer('once')
    })

    testWhileBusy('a consumer stops, and resumes after the entries that it truncated', async wal => {
      const consumer = wal.consumer('queue')
      const seen: number[] = []
      const running = consumer.run(entries => seen.push(...indexesOf(entries)))
      await consumer.waitForCaughtUp()
      await Promise.all([consumer.stop(), running])
      expect(seen).toEqual(range(wal.firstIndex, consumer.checkpointIndex))
      await wal.truncateBefore(consumer.checkpointIndex + 1, { keepHeld: false })
    })

    testWhileBusy(
      'retention advances, but not past a checkpoint',
      async (wal, _, { clock }) => {
        await wal.consumer('view').checkpoint(wal.committedIndex)
        const expired = await wal.append('x'.repeat(3000))
        await wal.append('x'.repeat(3000))
        const index = await wal.append('x'.repeat(3000))
        await wal.consumer('view').checkpoint(index)
        const advanceUntil = async (isDone: () => boolean) => {
          while (!isDone()) await wal.waitForCommit(wal.lastIndex + 1).then(() => clock.advance(200))
        }
        await advanceUntil(() => wal.firstIndex > expired)
        const later: number[] = []
        for (const _ of range(1, 10)) later.push(await wal.append('x'.repeat(3000)))
        expect(wal.firstIndex).toBeLessThanOrEqual(index + 1)
        await wal.consumer('view').checkpoint(later[4]!)
        await advanceUntil(() => wal.firstIndex > later[0]!)
        expect(wal.firstIndex).toBeLessThanOrEqual(later[4]! + 1)
      },
      { segmentMaxBytes: 4096, retention: { deleteConsumed: true, holdForConsumers: ['view'] } },
    )

    testReaders('get() and getRange() return an entry with its metadata', async (log, wal) => {
      const metadata = { headers: { type: 'probe' }, key: 'own', timestamp: 1234 }
      const index = await wal.append('a', metadata)
      await log.waitForCommit(index)
      expect(await log.get(index)).toMatchObject({ data: 'a', ...metadata })
      expect(indexesOf(await log.getRange(index - 5, index))).toEqual(range(index - 5, index))
    })

    testReaders('a tail catches up', async log => {
      const indexes: number[] = []
      const tail = log.tail()
      for await (const { index } of tail) {
        indexes.push(index)
        if (tail.caughtUp) return expect(indexes).toEqual(range(1, index))
      }
      expect.unreachable()
    })

    testReaders('readable() and observe() deliver history and new entries', async log => {
      const from = log.committedIndex - 5
      const readers = [
        Readable.from(log.readable({ from })).take(20).toArray(),
        lastValueFrom(observe(log, { from }).pipe(take(20), toArray())),
      ]
      for (const entries of await Promise.all(readers)) expect(indexesOf(entries)).toEqual(range(from, from + 19))
    })

    testReaders('key reads deliver every version of a key that keeps changing', async log => {
      const version = await log.version('busy')
      const replayed = await log.replay({ key: 'busy' }).toArray()
      expect(replayed.map(entry => entry.version)).toEqual(range(1, Math.max(version, replayed.length)))
      const tailed: unknown[] = []
      for await (const entry of log.tail({ key: 'busy' })) if (tailed.push(entry.version) === version + 5) break
      expect(tailed).toEqual(range(1, version + 5))
      expect(await log.keys().toArray()).toHaveLength(1)
    })

    testReaders('a tail fails if an entry that it delivered is replaced', async (log, wal) => {
      const tail = log.tail({ from: log.committedIndex })
      const { value } = await tail.next()
      await wal.truncateAfter(value!.index - 1)
      await walError(collectIndexes(tail), 'WAL_TRUNCATED')
    })

    testReaders('copyWal() finishes with a prefix of the log', async (log, wal) => {
      const { committedIndex } = log
      const copy = await openMemoryWal({ encoding: text() })
      await copyWal(log, copy)
      // Checksums depend on the log's id.
      const expected = (await wal.getRange(1, committedIndex)).map(({ checksum: _, ...entry }) => entry)
      expect(await copy.getRange(1, committedIndex)).toMatchObject(expected)
      await copy.close()
    })

    testReaders('verify() finds nothing', async wal => expect((await wal.verify()).findings).toEqual([]))
  })
}
