import { expect, it } from 'vitest'
import { UnstoredSeek } from '../../../src/consumers/state/unstored-seek.js'
import { at } from '../../helpers/consumers/checkpoint-parts.js'

function rewind(seek: UnstoredSeek, index: number) {
  seek.position = at(index)
  seek.markRewind(seek.position)
  seek.takesOver = true
}

it('is settled only by a write that began after it', () => {
  const seek = new UnstoredSeek()
  rewind(seek, 4)
  const settleEarlier = seek.beginWrite(true)
  rewind(seek, 2)
  settleEarlier()
  expect([seek.position, seek.hasRewind, seek.takesOver]).toEqual([at(2), true, true])

  seek.beginWrite(true)()
  expect([seek.position, seek.hasRewind, seek.takesOver]).toEqual([undefined, false, false])
})

it('keeps the right to take over until a write has used it', () => {
  const seek = new UnstoredSeek()
  seek.takesOver = true
  seek.beginWrite(false)()
  expect(seek.takesOver).toBe(true)
})
