import { describe, expect, it } from 'vitest'
import { systemClock } from '../../src/util/clock.js'
import { TurnBudget } from '../../src/util/turn-budget.js'

function stepsUntilPause(durationOf: (step: number) => number): { steps: number; reads: number } {
  let [now, steps, reads] = [0, 0, 0]
  const monotonic = () => {
    reads++
    return now
  }
  const budget = new TurnBudget({ ...systemClock, monotonic }, 10)
  do now += durationOf(steps++)
  while (budget.pauseAfterStep() === undefined)
  return { steps, reads }
}

describe('TurnBudget.pauseAfterStep()', () => {
  it('reads the clock after each slow step', () => {
    expect(stepsUntilPause(() => 2)).toEqual({ steps: 6, reads: 6 })
  })

  it('reads it rarely while the steps are quick', () => {
    const { steps, reads } = stepsUntilPause(() => 0.001)
    expect(reads).toBeLessThan(steps / 15)
  })

  it('notices within 16 steps that they have become slow', () => {
    expect(stepsUntilPause(step => (step < 100 ? 0.001 : 20)).steps).toBeLessThanOrEqual(116)
  })
})
