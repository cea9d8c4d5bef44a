import { afterAll, beforeAll } from 'vitest'
import { resize, type Sizes } from '../../src/common/tuning.js'

/** Overrides the internal tuning for all tests of the enclosing block. */
export function useTuning(overrides: Readonly<Partial<Sizes>>): void {
  let restore: (() => void) | undefined
  beforeAll(() => {
    restore = resize(overrides)
  })
  afterAll(() => restore?.())
}
