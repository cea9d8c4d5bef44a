import { afterAll, beforeAll } from 'vitest'
import { resize, type Sizes } from '../../src/core/tuning.js'

/** All tests of the block around the call run with these sizes. */
export function inWorldOf(those: Readonly<Partial<Sizes>>): void {
  let restore: (() => void) | undefined
  beforeAll(() => {
    restore = resize(those)
  })
  afterAll(() => restore?.())
}
