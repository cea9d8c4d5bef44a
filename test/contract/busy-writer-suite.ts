import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { collectData, collectEntries, collectIndexes, type Fixture, range } from './fixture.js'

/**
 * Repeats the contract's operations while producers append to the same log without pause. The other suites cannot run
 * that way, because they assert absolute indexes.
 */
export function busyWriterSuite(createFixture: () => Fixture): void {
  /** Runs `operation` several times, then checks that a reopened log has every acknowledged entry that it should. */
  function testWhileBusy(title: string, operation: (wal: Wal<string>) => Promise<unknown>): void {
    test(title, async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      const acknowledged = new Map<number, string>()
      const producers = range(1, 4).map(async producer => {
        for (let n = 0; wal.status === 'open'; n++) {
          const data = `${producer}:${n}`
          await wal.append(data).then(
            index => acknowledged.set(index, data),
            error => expect(error.code).toBe('WAL_TRUNCATED'),
          )
        }
      })
      for (const _ of range(1, 5)) {
        await wal.waitForCommit(wal.lastIndex + 10)
        await operation(wal)
      }
      await Promise.all([wal.close(), ...producers])
      const entries = await collectEntries((await fixture.open()).replay())
      expect(entries.map(({ index }) => index)).toEqual(range(wal.firstIndex, wal.lastIndex))
      const stored = entries.filter(({ data }) => data.includes(':')).map(({ index, data }) => [index, data] as const)
      const retained = [...acknowledged].filter(([index]) => index >= wal.firstIndex && index <= wal.lastIndex)
      expect(new Map(stored)).toEqual(new Map(retained))
    })
  }

  describe('during continuous appends', () => {
    testWhileBusy('truncateBefore(committedIndex + 1) keeps later entries', wal =>
      wal.truncateBefore(wal.committedIndex + 1),
    )
    testWhileBusy('truncateBefore(lastIndex + 1) keeps later entries', wal => wal.truncateBefore(wal.lastIndex + 1))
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

    testWhileBusy('a tail delivers every index in order', async wal => {
      const to = wal.lastIndex + 20
      const indexes: number[] = []
      for await (const { index } of wal.tail()) if (indexes.push(index) === to) break
      expect(indexes).toEqual(range(1, to))
    })

    testWhileBusy('a pipeline finishes with its entries in order', async wal => {
      const from = wal.lastIndex + 1
      await pipeline(Readable.from(['a', 'b', 'c']), wal.writable())
      expect((await collectData(wal.replay({ from }))).filter(data => !data.includes(':'))).toEqual(['a', 'b', 'c'])
    })

    testWhileBusy('checkpoints are stored', async wal => {
      const { committedIndex } = wal
      await wal.consumer('view').checkpoint(committedIndex)
      expect(wal.consumer('view').checkpointIndex).toBe(committedIndex)
    })

    testWhileBusy('verify() finds nothing', async wal => expect((await wal.verify()).findings).toEqual([]))
  })
}
