import { onTestFinished, vi } from 'vitest'
import { toWalError } from '../../../src/extensions/jetstream/errors.js'
import { Session } from '../../../src/extensions/jetstream/session.js'

/**
 * Makes every operation fail after six attempts, with the error that it would have after `timeoutMs`. On a machine that
 * stalls, a short `timeoutMs` would also fail the operations that a test needs to succeed.
 *
 * Lasts until the test has finished, or the result is called.
 */
export function limitRetries(): () => void {
  const { retry } = Session.prototype
  const spy = vi.spyOn(Session.prototype, 'retry')
  spy.mockImplementation(function (this: Session, operation, attempt, limit) {
    let failures = 0
    const limited = (signal: AbortSignal) =>
      attempt(signal).catch(error => Promise.reject(++failures < 6 ? error : toWalError(this.name, operation, error)))
    return retry.call(this, operation, limited, limit)
  })
  const restore = () => spy.mockRestore()
  onTestFinished(restore)
  return restore
}
