import type { WalErrorCode } from '../../src/common/errors.js'
import { WalError } from '../../src/common/errors.js'

/** Waits for `count` event loop iterations. */
export async function turns(count = 5): Promise<void> {
  for (let turn = 0; turn < count; turn++) await new Promise(resolve => setImmediate(resolve))
}

/** Polls a condition on every event loop iteration, for up to a minute. */
export async function until(condition: () => boolean, what = condition.toString()): Promise<void> {
  const deadline = Date.now() + 60_000
  while (!condition()) {
    if (Date.now() > deadline) throw new Error(`condition not met after 60 s: ${what}`)
    await turns(1)
  }
}

/** Asserts that the promise rejects with a `WalError` of this code, and returns the error. */
export async function walError(promise: Promise<unknown>, code: WalErrorCode): Promise<WalError> {
  const error = await rejection(promise)
  if (error instanceof WalError && error.code === code) return error
  throw new Error(`expected ${code}`, { cause: error })
}

export async function rejection(promise: Promise<unknown>): Promise<unknown> {
  try {
    await promise
  } catch (error) {
    return error
  }
  throw new Error('the promise did not reject')
}
