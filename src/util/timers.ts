import { performance } from 'node:perf_hooks'
import process from 'node:process'
import timers from 'node:timers'
import promises from 'node:timers/promises'

/**
 * The runtime's timers as they were when this module was loaded. Test tools put fakes in the place of the globals, and some in the
 * place of what these modules export, and then nothing that waits for a disk would ever go on; time of day is another matter
 * (clock.ts), a fake date is meant to reach the log.
 */
export const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = timers
/** Resolves in a later turn of the event loop. */
export const nextTurn = promises.setImmediate
/** Resolves after so many milliseconds. */
export const sleep = promises.setTimeout
export const { nextTick } = process
/** Milliseconds of a clock that only goes forward. */
export const monotonic: () => number = performance.now.bind(performance)
