import type { Clock } from '../../src/util/clock.js'
import { ManualClock } from './manual-clock.js'

/** Time passes at once for whoever waits. */
export class ImmediateClock extends ManualClock implements Clock {
  override setTimer(callback: () => void): () => void {
    const timer = setImmediate(callback)
    return () => clearImmediate(timer)
  }
}
