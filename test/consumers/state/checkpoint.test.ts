import { expect, it } from 'vitest'
import { at, failure, openParts, storeAt } from '../../helpers/consumers/checkpoint-parts.js'

it('plans a write for progress, and ignores a position that is not ahead', () => {
  const { checkpoint, clock } = openParts(storeAt(4))
  checkpoint.advance(at(3))
  checkpoint.advance(at(4))
  expect([checkpoint.current, clock.delays()]).toEqual([at(4), []])
  checkpoint.advance(at(5))
  expect([checkpoint.current, clock.delays()]).toEqual([at(5), [0]])
})

it.each([
  [2, true],
  [6, false],
])('remembers a seek from 4 to %i as unstored', (index, hasRewind) => {
  const { checkpoint } = openParts(storeAt(4))
  checkpoint.seek(at(index))
  expect([checkpoint.unstoredSeek.position, checkpoint.unstoredSeek.hasRewind]).toEqual([at(index), hasRewind])
})

it.each([
  [6, 4],
  [2, 2],
])('drops only progress that is ahead of the store, so that %i becomes %i', (index, expected) => {
  const { checkpoint } = openParts(storeAt(4))
  checkpoint.seek(at(index))
  checkpoint.dropUnstoredProgress()
  expect(checkpoint.current).toEqual(at(expected))
})

it('counts neither a stored placeholder nor a withheld start as progress of a view', () => {
  const { checkpoint } = openParts(storeAt(4))
  checkpoint.lastReader = 'projection'
  checkpoint.seek(at(6))
  checkpoint.withhold()
  checkpoint.setFailure(failure)
  expect(checkpoint.hasViewProgress).toBe(false)
  expect(checkpoint.recordAt(checkpoint.progress!)).toEqual({ position: at(4), failure })

  checkpoint.advance(at(7))
  expect(checkpoint.hasViewProgress).toBe(true)
  expect(checkpoint.recordAt(checkpoint.progress!)).toEqual({ position: at(7), failure, isProjection: true })
})
