import { expect, it } from 'vitest'
import type { ReadableLog } from '../../../src/common/backend/log.js'
import type { History } from '../../../src/common/history.js'
import { positionAt } from '../../../src/common/position.js'
import { PositionCheck } from '../../../src/consumers/state/position-check.js'
import { at, epochs } from '../../helpers/consumers/checkpoint-parts.js'

/** The log has nine entries. Those from 5 on have replaced the ones that at() refers to. */
const replaced = [...epochs, { counter: 2, id: 'cd'.repeat(8), startIndex: 5 }]

function setUp() {
  const log = { status: 'open', firstIndex: 1, committedIndex: 9, lastIndex: 9 } as ReadableLog<unknown>
  return new PositionCheck('view', log, { epochs: replaced } as unknown as History)
}

it('reports the replaced entries that a position has passed', () => {
  const check = setUp()
  expect(check.errorAt(at(4))).toBeUndefined()
  expect(check.errorAt(at(7))).toMatchObject({ code: 'WAL_TRUNCATED', firstIndex: 5, lastIndex: 7 })
})

it("reports a position past the writer's end, unless it waits for its commit", () => {
  const check = setUp()
  const position = positionAt(12, replaced)
  expect(check.errorAt(position)).toMatchObject({ code: 'WAL_TRUNCATED', firstIndex: 10, lastIndex: 12 })
  check.uncommitted = position
  expect(check.errorAt(position)).toBeUndefined()
})

it("starts at the first replacement if 'end' was chosen before the truncation", () => {
  expect(setUp().positionOf({ kind: 'index', index: 8, end: at(7) })).toEqual(at(4))
})

it('refuses a seek from a replaced entry past the first replacement', () => {
  const check = setUp()
  expect(() => check.assertSkipsNoReplacement(at(7), 5)).not.toThrow()
  expect(() => check.assertSkipsNoReplacement(at(7), 6)).toThrow('seek to 5')
})
