import { vi } from 'vitest'
import { systemClock } from '../../src/util/clock.js'

const { setTimer } = systemClock

/** Gives the chosen time limits of the system clock a minute, so that a stall does not exceed them. Restore the result. */
export function extendTimers(isLimit: (delayMs: number, keepAlive: boolean) => boolean) {
  return vi
    .spyOn(systemClock, 'setTimer')
    .mockImplementation((callback, delayMs, options) =>
      setTimer(callback, isLimit(delayMs, options?.keepAlive ?? false) ? 60_000 : delayMs, options),
    )
}
