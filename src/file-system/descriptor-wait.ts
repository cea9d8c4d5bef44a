import { WalError } from '../common/errors.js'
import { type Clock, pauseOrAbort } from '../util/clock.js'
import { isOutOfDescriptors } from './errno.js'

const RETRY_MS = 100

/** Returns the pause before a step is repeated, if it has failed for lack of a file descriptor. */
export function waitForDescriptor(clock: Clock, error: unknown): Promise<void> | undefined {
  const isShortage = isOutOfDescriptors(error instanceof WalError ? error.cause : error)
  return isShortage ? pauseOrAbort(clock, RETRY_MS) : undefined
}
