import { finished } from 'node:stream/promises'
import { describe, expect, test } from 'vitest'
import {
  collectData,
  fileLogTest,
  fill,
  range,
  type SimulatedFixture,
  type SimulatedFixtureFactory,
  watermarks,
} from '../helpers/log-fixture.js'
import { turns, until, walError } from '../helpers/waiting.js'

function countSyncs({ fs }: SimulatedFixture): { syncs: number } {
  const count = { syncs: 0 }
  fs.onOperation = ({ kind, path }) => {
    if (kind === 'sync' && path.endsWith('.wal')) count.syncs++
  }
  return count
}

/** Blocks segment fsyncs until the returned function is called. */
function holdSyncs({ fs }: SimulatedFixture): () => void {
  let release: () => void = () => undefined
  const pending = new Promise<void>(resolve => {
    release = resolve
  })
  fs.slow = ({ kind, path }) => (kind === 'sync' && path.endsWith('.wal') ? pending : undefined)
  return () => {
    fs.slow = undefined
    release()
  }
}

export function watermarkSuite(createFixture: SimulatedFixtureFactory): void {
  const fileTest = fileLogTest(createFixture)

  describe("sync: 'always'", () => {
    test('committedIndex and durableIndex advance together', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      fixture.setDisk('held')
      const appended = wal.append('a')
      await turns()
      expect(watermarks(wal)).toEqual([1, 0, 0])
      fixture.setDisk('ok')
      expect(await appended).toBe(1)
      expect(watermarks(wal)).toEqual([1, 1, 1])
    })

    fileTest('a written entry is invisible until it is fsynced', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ dsync: false })
      const release = holdSyncs(fixture)
      const appended = wal.append('a')
      await turns()
      expect(watermarks(wal)).toEqual([1, 0, 0])
      await walError(wal.get(1), 'WAL_INDEX_OUT_OF_RANGE')
      expect(await afterPowerLoss(fixture, 0).open()).toEqual([])
      release()
      await appended
      expect(await afterPowerLoss(fixture, 0).open()).toEqual(['a'])
    })

    test('appends made during a commit share the next group commit', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      fixture.setDisk('held')
      const first = wal.append('first')
      await turns()
      const others = range(2, 100).map(n => wal.append(`${n}`))
      fixture.setDisk('ok')
      await Promise.all([first, ...others])
      expect(wal.stats()).toMatchObject({ commits: 2, entriesAppended: 100 })
    })

    test('a single append waits for no timer', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await wal.append('a')
      await wal.append('b')
      expect([fixture.clock.now(), watermarks(wal)]).toEqual([0, [2, 2, 2]])
    })

    fileTest('acknowledged entries survive a power loss', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      await fill(wal, 10)
      expect(await afterPowerLoss(fixture, 0).open()).toEqual(range(1, 10).map(n => `entry ${n}`))
    })
  })

  if (createFixture.hasFiles !== false) deferredSyncSuite(createFixture)

  const policies = ['always', { intervalMs: 50 }, 'never'] as const
  describe.each(createFixture.hasFiles === false ? policies.slice(0, 1) : policies)(
    'waits and failures with sync: %j',
    sync => {
      test('sync() makes all earlier appends durable', async () => {
        const wal = await createFixture().open({ sync })
        const appended = wal.append('a')
        await wal.sync()
        expect(watermarks(wal)).toEqual([1, 1, 1])
        await appended
        await wal.sync()
      })

      fileTest('sync() skips the fsync if everything is durable', async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await wal.append('a')
        await wal.sync()
        const count = countSyncs(fixture)
        await wal.sync()
        await wal.waitForDurable(1)
        expect(count.syncs).toBe(0)
      })

      test('waitForCommit() and waitForDurable() resolve for past indexes and for 0', async () => {
        const wal = await createFixture().open({ sync })
        await fill(wal, 3)
        for (const index of [0, 1, 3]) {
          await wal.waitForCommit(index)
          await wal.waitForDurable(index)
        }
        expect(wal.durableIndex).toBe(3)
      })

      test('waitForCommit() waits for an index that is not appended yet', async () => {
        const wal = await createFixture().open({ sync })
        await fill(wal, 3)
        const settled: number[] = []
        const waits = [4, 6].map(index => wal.waitForCommit(index).then(() => settled.push(index)))
        await wal.append('four')
        await waits[0]
        await wal.append('five')
        await turns()
        expect(settled).toEqual([4])
        await wal.append('six')
        await Promise.all(waits)
        expect(settled).toEqual([4, 6])
      })

      test('a wait for a future index survives truncation, resolves on reset() and rejects on close()', async () => {
        const wal = await createFixture().open({ sync })
        await fill(wal, 3)
        const waits = [4, 9].map(index => wal.waitForCommit(index))
        const never = walError(wal.waitForCommit(20), 'WAL_CLOSED')
        await wal.truncateAfter(1)
        await fill(wal, 3)
        await waits[0]
        await wal.reset(10)
        await waits[1]
        await wal.close()
        await never
      })

      test('waitForCommit() rejects an invalid index, and a future one if the log fails', async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await fill(wal, 3)
        for (const index of [Number.NaN, 4.5, Number.POSITIVE_INFINITY])
          await walError(wal.waitForCommit(index), 'WAL_INDEX_OUT_OF_RANGE')
        const ahead = walError(wal.waitForCommit(9), 'WAL_FAILED')
        fixture.setDisk('broken')
        await walError(wal.append('a'), 'WAL_FAILED')
        await ahead
      })

      test('waitForDurable() waits for a future index to be appended and fsynced', async () => {
        const wal = await createFixture().open({ sync })
        await fill(wal, 3)
        let settled = false
        const wait = wal.waitForDurable(5).then(() => (settled = true))
        await wal.append('four')
        await turns()
        expect(settled).toBe(false)
        await wal.append('five')
        await wait
        expect(wal.durableIndex).toBe(5)
        await walError(wal.waitForDurable(Number.NaN), 'WAL_INDEX_OUT_OF_RANGE')
        const never = walError(wal.waitForDurable(20), 'WAL_CLOSED')
        await wal.close()
        await never
      })

      fileTest('a failed write rolls back to durableIndex and rejects all waiters with WAL_FAILED', async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await fill(wal, 3)
        await wal.sync()
        fixture.setDisk('broken')
        const waits = [wal.append('a'), wal.appendBatch(['b']), wal.waitForCommit(4), wal.waitForDurable(5), wal.sync()]
        const errors = await Promise.all(waits.map(wait => walError(wait, 'WAL_FAILED')))
        expect(errors[0]?.cause).toMatchObject({ code: 'EIO' })
        expect(wal.status).toBe('failed')
        expect(watermarks(wal)).toEqual([3, 3, 3])
        for (const late of [wal.append('c'), wal.sync(), wal.drained(), wal.rotate(), wal.truncateAfter(1)])
          await walError(late, 'WAL_FAILED')
        expect(() => wal.submit('d')).toThrow(expect.objectContaining({ code: 'WAL_FAILED' }))
        expect((await wal.get(3)).data).toBe('entry 3')
        await wal.close()
        expect(wal.status).toBe('closed')
      })

      test('a failed log can be reopened', async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await fill(wal, 3)
        await wal.sync()
        fixture.setDisk('broken')
        await walError(wal.append('lost?'), 'WAL_FAILED')
        await wal.close()
        fixture.setDisk('ok')
        const reopened = await fixture.open({ sync })
        expect(await collectData(reopened.replay({ to: 3 }))).toEqual(['entry 1', 'entry 2', 'entry 3'])
        expect(await reopened.append('on')).toBe(reopened.lastIndex)
      })

      test('ENOSPC pauses the log, and resume() writes the pending entries at their indexes', async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await fill(wal, 2)
        await wal.sync()
        fixture.setDisk('full')
        const pending = [wal.append('c'), wal.append('d')]
        await until(() => wal.status === 'paused')
        expect(watermarks(wal)).toEqual([4, 2, 2])
        const error = await walError(wal.append('e'), 'WAL_NO_SPACE')
        expect(error.cause).toMatchObject({ code: 'ENOSPC' })
        expect(() => wal.submit('e')).toThrow(expect.objectContaining({ code: 'WAL_NO_SPACE' }))
        expect((await wal.get(2)).data).toBe('entry 2')
        await walError(wal.resume(), 'WAL_NO_SPACE')
        expect(wal.status).toBe('paused')
        fixture.setDisk('ok')
        await wal.resume()
        expect(await Promise.all(pending)).toEqual([3, 4])
        expect([wal.status, await wal.append('e')]).toEqual(['open', 5])
        await wal.resume()
      })

      test('closing a paused log discards the pending entries that still do not fit', async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await fill(wal, 2)
        fixture.setDisk('full')
        const pending = walError(wal.append('c'), 'WAL_NO_SPACE')
        await until(() => wal.status === 'paused')
        await wal.close()
        await pending
        fixture.setDisk('ok')
        const reopened = await fixture.open({ sync })
        expect([reopened.lastIndex, reopened.recoveryReport.clean]).toEqual([2, true])
      })

      test("close() in a 'pause' listener stores the pending entries if space is back", async () => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        fixture.setDisk('full')
        const pending = [wal.append('a'), finished(wal.writable().end('b'))]
        const closed = new Promise(resolve =>
          wal.once('pause', () => {
            fixture.setDisk('ok')
            resolve(wal.close())
          }),
        )
        await Promise.all([...pending, closed])
        expect(watermarks(wal)).toEqual([2, 2, 2])
        const reopened = await fixture.open({ sync })
        expect([await collectData(reopened.replay()), reopened.recoveryReport.clean]).toEqual([['a', 'b'], true])
      })
    },
  )
}

/** The log as a power loss at this moment would leave it. */
function afterPowerLoss(fixture: SimulatedFixture, seed: number): { open: () => Promise<string[]> } {
  const fs = fixture.fs.crashImage({ seed })
  return {
    async open() {
      const wal = await fixture.open({ fileSystem: fs })
      return collectData(wal.replay())
    },
  }
}

function deferredSyncSuite(createFixture: SimulatedFixtureFactory): void {
  describe('sync: { intervalMs }', () => {
    const sync = { intervalMs: 50 }

    test('an entry commits on write and is fsynced within the interval', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      await wal.append('a')
      expect(watermarks(wal)).toEqual([1, 1, 0])
      fixture.clock.advance(30)
      await wal.append('b')
      await turns()
      expect(watermarks(wal)).toEqual([2, 2, 0])
      fixture.clock.advance(20)
      await until(() => wal.durableIndex === 2)
      const count = countSyncs(fixture)
      fixture.clock.advance(1000)
      await turns()
      expect(count.syncs).toBe(0)
    })

    test('appends continue during an fsync', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      await wal.append('a')
      const release = holdSyncs(fixture)
      fixture.clock.advance(50)
      await turns()
      await wal.append('b')
      expect(watermarks(wal)).toEqual([2, 2, 0])
      release()
      await until(() => wal.durableIndex >= 1)
      fixture.clock.advance(50)
      await until(() => wal.durableIndex === 2)
    })

    test('entries written during a slow fsync get their own fsync', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      await wal.append('a')
      const release = holdSyncs(fixture)
      fixture.clock.advance(50)
      await wal.append('b')
      fixture.clock.advance(50)
      await turns()
      release()
      await until(() => wal.durableIndex === 2)
      expect(await afterPowerLoss(fixture, 0).open()).toEqual(['a', 'b'])
    })

    test('a failed background fsync fails the log and rolls back to durableIndex', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      await wal.append('a')
      await wal.sync()
      await wal.append('b')
      fixture.fs.failNth(1, { error: 'EIO', filter: ({ kind }) => kind === 'sync' })
      fixture.clock.advance(50)
      await until(() => wal.status === 'failed')
      expect(watermarks(wal)).toEqual([1, 1, 1])
      await walError(wal.get(2), 'WAL_FAILED')
      expect((await wal.get(1)).data).toBe('a')
      await walError(wal.append('c'), 'WAL_FAILED')
    })

    test('a power loss loses only a suffix of the unsynced entries', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      await fill(wal, 5)
      await wal.sync()
      await fill(wal, 5)
      for (const seed of range(0, 9)) {
        const kept = await afterPowerLoss(fixture, seed).open()
        expect(kept.length).toBeGreaterThanOrEqual(5)
        expect(kept).toEqual(range(1, kept.length).map(n => `entry ${n}`))
      }
    })
  })

  describe("sync: 'never'", () => {
    const sync = 'never'

    test('appends never cause an fsync', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      const count = countSyncs(fixture)
      for (let n = 0; n < 20; n++) await wal.append('x')
      fixture.clock.advance(1e9)
      await turns()
      expect([count.syncs, ...watermarks(wal)]).toEqual([0, 20, 20, 0])
    })

    test.each([
      ['sync()', wal => wal.sync()],
      ['waitForDurable()', wal => wal.waitForDurable(5)],
      ['sealing', wal => wal.rotate()],
      ['closing', wal => wal.close()],
    ] as [string, (wal: Awaited<ReturnType<SimulatedFixture['open']>>) => Promise<unknown>][])(
      '%s makes committed entries durable',
      async (_how, act) => {
        const fixture = createFixture()
        const wal = await fixture.open({ sync })
        await fill(wal, 5)
        expect(wal.durableIndex).toBe(0)
        await act(wal)
        expect(wal.durableIndex).toBe(5)
        expect(await afterPowerLoss(fixture, 0).open()).toHaveLength(5)
      },
    )

    test('truncateAfter() makes the remaining entries durable', async () => {
      const fixture = createFixture()
      const wal = await fixture.open({ sync })
      await fill(wal, 5)
      await wal.truncateAfter(3)
      expect(watermarks(wal)).toEqual([3, 3, 3])
      expect(await afterPowerLoss(fixture, 0).open()).toHaveLength(3)
    })
  })
}
