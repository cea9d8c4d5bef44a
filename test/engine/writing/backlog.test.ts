import { expect, it } from 'vitest'
import { Backlog } from '../../../src/engine/writing/backlog.js'

it('needs a drain only above the high-water mark, and drains at half of it', () => {
  let drains = 0
  const backlog = new Backlog(100, () => drains++)
  backlog.add(100, 1)
  expect(backlog.needsDrain).toBe(false)
  backlog.removeCommit(100, 1)
  backlog.notifyIfDrained()
  expect(drains).toBe(0)
  backlog.add(101, 1)
  expect(backlog.needsDrain).toBe(true)
  backlog.removeCommit(50, 0)
  backlog.notifyIfDrained()
  expect(drains).toBe(0)
  backlog.removeCommit(1, 0)
  backlog.notifyIfDrained()
  expect(drains).toBe(1)
})

it.each([
  [100, 64],
  [8 << 20, 512],
])('with a mark of %i bytes, needs a drain above %i commits, and drains at half of them', (highWaterMark, limit) => {
  let drains = 0
  const backlog = new Backlog(highWaterMark, () => drains++)
  for (let count = 0; count <= limit; count++) {
    expect(backlog.needsDrain).toBe(false)
    backlog.addCommit()
    backlog.add(0, 1)
  }
  expect([backlog.needsDrain, backlog.isFull]).toEqual([true, false])

  while (backlog.entries > limit / 2) {
    expect(drains).toBe(0)
    backlog.removeCommit(0, 1)
    backlog.notifyIfDrained()
  }
  expect(drains).toBe(1)
})
