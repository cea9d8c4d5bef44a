import { expect, test } from 'vitest'
import { IndexRuns } from '../../src/streams/writing/index-runs.js'
import fc from '../helpers/fast-check.js'

test('IndexRuns queues ascending indexes with arbitrary gaps', () => {
  fc.assert(
    fc.property(fc.array(fc.integer({ min: 1, max: 4 })), steps => {
      const runs = new IndexRuns()
      let index = 0
      const added = steps.map(step => (index += step))
      for (const one of added) runs.add(one)
      for (let one = 1; one <= index; one++) expect(runs.take(one)).toBe(added.includes(one))
      expect(runs.isEmpty).toBe(true)
    }),
  )
})

test('take() removes only the lowest index', () => {
  const runs = new IndexRuns()
  runs.add(5)
  runs.add(6)
  expect([runs.take(6), runs.take(4), runs.take(5), runs.take(5), runs.take(6)]).toEqual([
    false,
    false,
    true,
    false,
    true,
  ])
})

test('takeUpTo() splits a run at any index, and returns each index once', () => {
  const runs = new IndexRuns()
  runs.add(2, 5)
  runs.add(7, 8)
  const taken = [1, 2, 4, 7, 7, 9].map(index => runs.takeUpTo(index).map(({ first, last }) => `${first}-${last}`))
  expect(taken).toEqual([[], ['2-2'], ['3-4'], ['5-5', '7-7'], [], ['8-8']])
})
