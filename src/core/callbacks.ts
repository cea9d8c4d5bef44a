/* The rule for the application's callbacks that must be synchronous. test/system/callbacks.test.ts lists them all. */

import { discardIfPromise } from '../util/promises.js'
import { wrongType } from './validate.js'

/** Registered, because an encoding and its log may come from different copies of the package. */
const IS_REFUSED_PROMISE: unique symbol = Symbol.for('walrus-wal.isRefusedPromise')

/**
 * Returns the result of the callback `name`, or throws a TypeError if it is a promise or another thenable. A promise is
 * truthy, so an async filter would otherwise accept everything. Its rejection is ignored.
 */
export function refusePromise<Result>(name: string, result: Result, advice?: string): Result {
  if (!discardIfPromise(result)) return result
  const message = `${name}() must be synchronous, but returned a promise`
  const error = wrongType(advice === undefined ? message : `${message}. ${advice}`)
  throw Object.defineProperty(error, IS_REFUSED_PROMISE, { value: true })
}

/**
 * Whether refusePromise() threw the error. It is a fault of the program and not of one entry, so it must not reach an
 * error policy, which would skip every entry.
 */
export function isRefusedPromise(error: unknown): error is TypeError {
  return (error as { [IS_REFUSED_PROMISE]?: boolean } | null | undefined)?.[IS_REFUSED_PROMISE] === true
}
