import { getEventListeners } from 'node:events'
import { describe, expect, test } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { abortWait, countRetained } from '../helpers/garbage.js'
import {
  collectData,
  fill,
  range,
  type SimulatedFixture,
  type SimulatedFixtureFactory,
} from '../helpers/log-fixture.js'
import { rejection, turns, until, walError } from '../helpers/waiting.js'

export function abortSuite(createFixture: SimulatedFixtureFactory): void {
  const reason = new Error('enough')
  const aborted = AbortSignal.abort(reason)

  /** Opens a log with three committed entries and a blocked fourth that exceeds the high-water mark. */
  async function openBlocked(): Promise<{ fixture: SimulatedFixture; wal: Wal<string>; pending: Promise<unknown> }> {
    const fixture = createFixture()
    const wal = await fixture.open({ highWaterMark: 1 })
    await fill(wal, 3)
    fixture.setDisk('held')
    const pending = wal.append('held')
    await turns()
    return { fixture, wal, pending }
  }

  test('an aborted wait keeps nothing, and does not disturb another wait for the same index', async () => {
    const { fixture, wal, pending } = await openBlocked()
    const follower = await fixture.follow()
    const consumer = wal.consumer('idle')
    const kept = { signal: new AbortController().signal }
    const others = [wal.waitForCommit(4), wal.waitForCommit(5, kept), wal.drained(kept)]
    const waits: Record<string, (signal: AbortSignal) => Promise<unknown>> = {
      'waitForCommit() of a queued entry': signal => wal.waitForCommit(4, { signal }),
      'waitForCommit() of a future entry': signal => wal.waitForCommit(5, { signal }),
      'waitForDurable() of a queued entry': signal => wal.waitForDurable(4, { signal }),
      'waitForDurable() of a future entry': signal => wal.waitForDurable(6, { signal }),
      'drained()': signal => wal.drained({ signal }),
      'tail()': signal => wal.tail({ from: 4, signal }).next(),
      'tail() of a key': signal => wal.tail({ key: 'quiet', signal }).next(),
      'waitForProcessed() of the log': signal => wal.waitForProcessed('idle', 3, { signal }),
      'waitForProcessed() of a consumer': signal => consumer.waitForProcessed(3, { signal }),
      'waitForCommit() of a follower': signal => follower.waitForCommit(9, { signal }),
      'waitForDurable() of a follower': signal => follower.waitForDurable(9, { signal }),
      'tail() of a follower': signal => follower.tail({ from: 9, signal }).next(),
    }
    const retained: string[] = []
    // The JetStream fixture has `durability: 'quorum'`.
    const isSupported = ([name]: [string, unknown]) => createFixture.hasFiles !== false || !name.includes('Durable')
    for (const [name, wait] of Object.entries(waits).filter(isSupported))
      if ((await countRetained([await abortWait(wait)])) > 0) retained.push(name)

    fixture.setDisk('ok')
    await pending
    await Promise.all([...others, wal.append('fifth')]).finally(() => follower.close())
    expect(retained).toEqual([])
  })

  describe('an already aborted signal', () => {
    const calls: [string, (wal: Wal<string>) => Promise<unknown>][] = [
      ['append', wal => wal.append('a', { signal: aborted })],
      ['appendBatch', wal => wal.appendBatch(['a'], { signal: aborted })],
      ['appendEntries', wal => wal.appendEntries([{ data: 'a' }], { signal: aborted })],
      ['commit of a transaction', wal => pendingTransaction(wal).commit({ signal: aborted })],
      ['waitForCommit', wal => wal.waitForCommit(1, { signal: aborted })],
      ['waitForDurable', wal => wal.waitForDurable(1, { signal: aborted })],
      ['drained', wal => wal.drained({ signal: aborted })],
      ['sync', wal => wal.sync({ signal: aborted })],
      ['get', wal => wal.get(1, { signal: aborted })],
      ['getRange', wal => wal.getRange(1, 3, { signal: aborted })],
      ['replay', wal => wal.replay({ signal: aborted }).next()],
      ['tail', wal => wal.tail({ signal: aborted }).next()],
      ['chunks', wal => wal.tail({ signal: aborted }).chunks().next()],
    ]
    test.each(calls)('%s rejects with the abort reason and has no effect', async (_call, act) => {
      const wal = await createFixture().open()
      await fill(wal, 3)
      const { syncs } = wal.stats()
      expect(await rejection(act(wal))).toBe(reason)
      await turns()
      expect([wal.lastIndex, wal.stats().syncs, wal.stats().cursors]).toEqual([3, syncs, 0])
    })

    test('destroys a readable as addAbortSignal does', async () => {
      const wal = await createFixture().open()
      const stream = wal.readable({ signal: aborted })
      expect(await rejection(stream.toArray())).toMatchObject({ name: 'AbortError', code: 'ABORT_ERR', cause: reason })
    })
  })

  describe('aborting a pending call', () => {
    const appends: [string, (wal: Wal<string>, signal: AbortSignal) => Promise<unknown>, number][] = [
      ['append', (wal, signal) => wal.append('a', { signal }), 5],
      ['appendBatch', (wal, signal) => wal.appendBatch(['a', 'b'], { signal }), 6],
      ['appendEntries', (wal, signal) => wal.appendEntries([{ data: 'a' }, { data: 'b' }], { signal }), 6],
      ['commit of a transaction', (wal, signal) => pendingTransaction(wal).commit({ signal }), 5],
    ]
    test.each(appends)(
      '%s rejects with WAL_OUTCOME_UNKNOWN and its entries are still written',
      async (_call, act, index) => {
        const { fixture, wal, pending } = await openBlocked()
        const controller = new AbortController()
        const appended = walError(act(wal, controller.signal), 'WAL_OUTCOME_UNKNOWN')
        expect(wal.lastIndex).toBe(index)
        controller.abort(reason)
        expect(await appended).toMatchObject({ index, cause: reason })
        expect(wal.lastIndex).toBe(index)
        fixture.setDisk('ok')
        await pending
        await wal.waitForCommit(index)
        expect(await collectData(wal.replay({ from: 5 }))).toEqual(['a', 'b'].slice(0, index - 4))
      },
    )

    const waits: [string, (wal: Wal<string>, signal: AbortSignal) => Promise<unknown>][] = [
      ['waitForCommit', (wal, signal) => wal.waitForCommit(4, { signal })],
      ['waitForDurable', (wal, signal) => wal.waitForDurable(4, { signal })],
      ['drained', (wal, signal) => wal.drained({ signal })],
      ['sync', (wal, signal) => wal.sync({ signal })],
      ['tail', (wal, signal) => wal.tail({ signal, from: 4 }).next()],
      ['chunks', (wal, signal) => wal.tail({ signal, from: 4 }).chunks().next()],
    ]
    test.each(waits)('%s rejects with the abort reason and the log stays usable', async (_call, act) => {
      const { fixture, wal, pending } = await openBlocked()
      const controller = new AbortController()
      const waiting = rejection(act(wal, controller.signal))
      await turns()
      controller.abort(reason)
      expect(await waiting).toBe(reason)
      expect(getEventListeners(controller.signal, 'abort')).toHaveLength(0)
      fixture.setDisk('ok')
      await pending
      expect(await wal.append('on')).toBe(5)
    })

    test('never leaves a partial batch, regardless of timing', async () => {
      for (let delay = 0; delay < 40; delay++) {
        const fixture = createFixture()
        const wal = await fixture.open()
        const controller = new AbortController()
        const { signal } = controller
        const outcomes = [
          wal.append('one', { signal }),
          wal.appendBatch(['two', 'three'], { signal }),
          wal.sync({ signal }),
        ].map(call =>
          call.then(
            () => 'done',
            error => error.code ?? error,
          ),
        )
        for (let n = 0; n < delay; n++) await Promise.resolve()
        controller.abort(reason)
        const [one, batch, sync] = await Promise.all(outcomes)
        expect(['done', 'WAL_OUTCOME_UNKNOWN']).toContain(one)
        expect(['done', 'WAL_OUTCOME_UNKNOWN']).toContain(batch)
        expect(['done', reason]).toContain(sync)
        await wal.sync()
        expect(await collectData(wal.replay())).toEqual(['one', 'two', 'three'])
      }
    })
  })

  test('calls that share a signal add one abort listener and remove it when done', async () => {
    const { fixture, wal, pending } = await openBlocked()
    const { signal } = new AbortController()
    const calls = range(1, 100).flatMap(() => [
      wal.append('a', { signal }),
      wal.waitForCommit(4, { signal }),
      wal.sync({ signal }),
      wal.drained({ signal }),
    ])
    const cursor = wal.tail({ signal, from: 'end' })
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)
    fixture.setDisk('ok')
    await Promise.all([pending, ...calls])
    await cursor.return?.()
    await until(() => getEventListeners(signal, 'abort').length === 0)
  })
}

function pendingTransaction(wal: Wal<string>) {
  const transaction = wal.transaction()
  transaction.append('a')
  return transaction
}
