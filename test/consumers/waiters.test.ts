import { expect, it, vi } from 'vitest'
import { ConsumerState } from '../../src/consumers/state.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { turns } from '../helpers/waiting.js'
import { range } from './helpers.js'

const keep = closeAfterEach()

it('wakes a caller of waitForProcessed() only when the checkpoint reaches its index', async () => {
  const wal = keep(await openLog(undefined, { clock: new ManualClock() }))
  await wal.appendBatch(Array(100).fill('e'))
  const consumer = wal.consumer('view')
  void consumer.run(() => turns(1), { chunkMaxEntries: 1 })
  const checks = vi.spyOn(ConsumerState.prototype, 'hasProcessed')

  const resolved: number[] = []
  const wait = async (index: number) => {
    await Promise.all([wal.waitForProcessed('view', index), consumer.waitForProcessed(index)])
    resolved.push(consumer.checkpointIndex - index)
  }
  await Promise.all(range(1, 100).toReversed().map(wait))
  const count = checks.mock.calls.length
  checks.mockRestore()

  expect(resolved).toEqual(Array(100).fill(0))
  expect(count).toBe(2 * 2 * 100)
})
