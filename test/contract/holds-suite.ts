import { describe, expect, test } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { aggregates, type Wal } from '../../src/index.js'
import { consumerAt, KEEP_HELD } from '../helpers/consumers/keep-held.js'
import { type FixtureFactory, fill } from '../helpers/log-fixture.js'
import { ModelView } from '../helpers/projections/model-view.js'
import { until, walError } from '../helpers/waiting.js'

/** Where the log starts once everything is deleted that no reader holds. */
async function firstHeld(wal: Wal<string>): Promise<number> {
  await wal.truncateBefore(wal.lastIndex + 1, KEEP_HELD)
  return wal.firstIndex
}

export function holdsSuite(createFixture: FixtureFactory): void {
  describe('truncateBefore() without keepHeld', () => {
    test('deletes nothing if it would pass a consumer, also after a restart', async () => {
      const fixture = createFixture()
      const first = await fixture.open()
      await fill(first, 10)
      await consumerAt(first, 4)
      expect(await walError(first.truncateBefore(6), 'WAL_UNSUPPORTED')).toMatchObject({
        heldBy: ["consumer 'mirror'"],
      })
      await first.close()

      const wal = await fixture.open()
      await walError(wal.truncateBefore(6), 'WAL_UNSUPPORTED')
      expect(wal.firstIndex).toBe(1)
      await wal.truncateBefore(5)
      expect(wal.firstIndex).toBe(5)
    })

    test('stores the checkpoint of a consumer that has caught up, and then passes it', async () => {
      const wal = await createFixture().open()
      const consumer = wal.consumer('mailer', { checkpointIntervalMs: 3_600_000 })
      await consumer.checkpoint()
      const running = consumer.run(() => {})
      for (const data of 'abc') await consumer.waitForProcessed(await wal.append(data))

      await wal.truncateBefore(4)
      expect(wal.firstIndex).toBe(4)
      expect(await internalsOf(wal)!.consumers.storedPositions()).toMatchObject([{ name: 'mailer', index: 3 }])
      await Promise.all([consumer.stop(), running])
    })

    test('finishes before a close() that is called while it stores a checkpoint', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      const consumer = wal.consumer('mailer', { checkpointIntervalMs: 3_600_000 })
      await consumer.checkpoint()
      const running = consumer.run(() => {})
      for (const data of 'abc') await consumer.waitForProcessed(await wal.append(data))

      await Promise.all([wal.truncateBefore(4), wal.close(), running])
      expect((await fixture.open()).firstIndex).toBe(4)
    })

    test('does not pass a listed consumer that has not started', async () => {
      const wal = await createFixture().open({ retention: { maxAgeMs: 1e9, holdForConsumers: ['later'] } })
      await fill(wal, 3)
      await walError(wal.truncateBefore(2), 'WAL_UNSUPPORTED')
    })

    test('ignores consumers if holdForConsumers is false', async () => {
      const wal = await createFixture().open({ retention: { maxAgeMs: 1e9, holdForConsumers: false } })
      await fill(wal, 3)
      await consumerAt(wal, 1)
      await wal.truncateBefore(4)
      expect(wal.firstIndex).toBe(4)
    })
  })

  describe('a reader that has run without getting an entry', () => {
    test('holds the log after a restart if it is a consumer, until deleteConsumer()', async () => {
      const fixture = createFixture()
      const first = await fixture.open()
      await Promise.all([first.consumer('mailer').run(() => {}), first.close()])

      const wal = await fixture.open()
      await fill(wal, 3)
      expect(await firstHeld(wal)).toBe(1)
      expect(wal.consumers()).toMatchObject([{ name: 'mailer', lagEntries: 3 }])
      await wal.deleteConsumer('mailer')
      await wal.close()
      expect(await firstHeld(await fixture.open())).toBe(4)
    })

    test('holds the log after its signal and after a restart if it is a view whose database is down', async () => {
      const fixture = createFixture()
      const first = await fixture.open()
      const view = new ModelView()
      view.isDown = true
      const run = view.start(first, 'database')
      await fill(first, 3)
      await run.stop()
      await run.consumer.close()
      expect(await firstHeld(first)).toBe(1)
      await first.close()
      expect(await firstHeld(await fixture.open())).toBe(1)
    })

    test('holds nothing once it has been closed on purpose', async () => {
      const fixture = createFixture()
      const first = await fixture.open()
      const consumer = first.consumer('trial')
      await Promise.all([consumer.run(() => {}), consumer.close()])
      await fill(first, 3)
      expect(await firstHeld(first)).toBe(4)
      await first.close()
      expect((await fixture.open()).consumers()).toEqual([])
    })
  })

  describe("from: 'start' of a projection", () => {
    const FROM_START = { from: 'start' } as const

    test('refuses a lost view, even if the log starts right after its checkpoint', async () => {
      const fixture = createFixture()
      const first = await fixture.open()
      await fill(first, 3)
      const run = new ModelView().start(first, 'totals', FROM_START)
      await run.caughtUp()
      await run.stop()
      await first.truncateBefore(4)
      await first.close()

      const wal = await fixture.open()
      await wal.append('later')
      const lost = new ModelView()
      await walError(lost.start(wal, 'totals', FROM_START).running, 'WAL_TRUNCATED')
      expect(lost.indexes).toEqual([])

      await wal.deleteConsumer('totals')
      await lost.start(wal, 'totals', FROM_START).caughtUp()
      expect(lost.indexes).toEqual([4])
    })

    test('starts a view whose earlier runs have applied nothing', async () => {
      const fixture = createFixture()
      const first = await fixture.open()
      await fill(first, 3)
      await first.truncateBefore(3)
      const view = new ModelView()
      view.fault = () => 'refused'
      for (let round = 0; round < 2; round++) {
        const calls = view.sizes.length
        const run = view.start(first, 'totals', FROM_START)
        await until(() => view.sizes.length > calls)
        await run.stop()
      }
      await first.close()

      const wal = await fixture.open()
      expect(await firstHeld(wal)).toBe(3)
      view.fault = () => undefined
      await view.start(wal, 'totals', FROM_START).caughtUp()
      expect(view.indexes).toEqual([3])
    })
  })

  test('a log that aggregates() has used refuses retention when it opens', async () => {
    const fixture = createFixture()
    const counters = (wal: Wal<string>) => aggregates(wal, { initial: () => 0, evolve: count => count + 1 })
    const first = await fixture.open()
    await counters(first).update('k', () => ['a', 'b'])
    await first.close()
    // A script that does not call aggregates() keeps the protection.
    await (await fixture.open()).close()

    const error = await walError(fixture.open({ retention: { maxAgeMs: 1 } }), 'WAL_INVALID_OPTION')
    expect(error.message).toContain('is an event store')
    expect((await counters(await fixture.open()).load('k')).state).toBe(2)
  })
}
