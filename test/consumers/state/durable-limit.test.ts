import { expect, it } from 'vitest'
import { SUPPORTS_ALL } from '../../../src/common/capabilities.js'
import { DurableLimit, type DurableLimitConfig } from '../../../src/consumers/state/durable-limit.js'
import { at, epochs } from '../../helpers/consumers/checkpoint-parts.js'

/** Four of the log's nine entries are durable. */
function setUp() {
  const durable = async (index: number) => void (log.durableIndex = index)
  const log = { supports: SUPPORTS_ALL, durableIndex: 4, lastIndex: 9, durable }
  const config = { log, history: { epochs }, isUncommitted: () => false }
  return { log, limit: new DurableLimit(config as unknown as DurableLimitConfig) }
}

it('limits a position to the durable index', () => {
  const { limit } = setUp()
  expect([3, 8].map(index => limit.limit(at(index), at(1), undefined))).toEqual([at(3), at(4)])
})

it('never goes before an unstored seek, or without one, before the stored position', () => {
  const { limit } = setUp()
  expect([at(6), undefined].map(seek => limit.limit(at(8), at(7), seek))).toEqual([at(6), at(7)])
})

it.each([
  ['syncs the log up to a position that is ahead', 8, 8],
  ['does not sync for a durable entry', 3, 4],
  ['does not wait for an entry that the log no longer has', 12, 4],
])('%s', async (_, index, durableIndex) => {
  const { log, limit } = setUp()
  await limit.reach(at(index), 'view')
  expect(log.durableIndex).toBe(durableIndex)
})
