import { expect } from 'vitest'

/**
 * A fast path for `toEqual`, which takes seconds to compare segment files element by element. Unequal values fall
 * through to the default comparison.
 */
function sameBytes(a: unknown, b: unknown): true | undefined {
  if (!(a instanceof Uint8Array && b instanceof Uint8Array) || a.constructor !== b.constructor) return undefined
  return Buffer.compare(a, b) === 0 || undefined
}

expect.addEqualityTesters([sameBytes])
