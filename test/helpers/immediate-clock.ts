import type { Clock } from '../../src/util/clock.js'
import { ManualClock } from './manual-clock.js'

/** A clock whose timers fire in the next event loop iteration, regardless of their delay. */
export class ImmediateClock extends ManualClock implements Clock {
  override setTimer(callback: () => void): () => void {
    const timer = setImmediate(callback)
    return () => clearImmediate(timer)
  }
}
