import { expect, it } from 'vitest'
import { Backlog } from '../../../src/log/writing/backlog.js'

it('needs a drain only above the high-water mark, and drains at half of it', () => {
  let drains = 0
  const backlog = new Backlog(100, () => drains++)
  backlog.add(100, 1)
  expect(backlog.needsDrain).toBe(false)
  backlog.remove(100, 1)
  backlog.notifyIfDrained()
  expect(drains).toBe(0)
  backlog.add(101, 1)
  expect(backlog.needsDrain).toBe(true)
  backlog.remove(50, 0)
  backlog.notifyIfDrained()
  expect(drains).toBe(0)
  backlog.remove(1, 0)
  backlog.notifyIfDrained()
  expect(drains).toBe(1)
})
