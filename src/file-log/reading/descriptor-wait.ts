import { WalError } from '../../core/errors.js'
import { isOutOfDescriptors } from '../../file-system/errno.js'
import { type Clock, pauseOrAbort } from '../../util/clock.js'

const RETRY_MS = 100

/**
 * Returns what a tail waits for before it repeats a read that has lacked a descriptor. It needs one for each segment that
 * is not in memory, and its failure would stop a view or a consumer.
 */
export function waitForDescriptor(clock: Clock, error: unknown): Promise<void> | undefined {
  const isShortage = isOutOfDescriptors(error instanceof WalError ? error.cause : error)
  return isShortage ? pauseOrAbort(clock, RETRY_MS) : undefined
}
