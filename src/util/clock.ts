import { clearTimeout, monotonic, setTimeout } from './timers.js'

/** Time as the library sees it. Injected, so that tests can hold it, jump it and count on it. */
export interface Clock {
  /** Milliseconds since the Unix epoch; jumps when somebody sets the machine's clock. */
  now(): number
  /** Milliseconds of a clock that only goes forward, whatever happens to the time of day. */
  monotonic(): number
  /**
   * Calls back once after `delayMs` (`Infinity`: never); returns a function that takes it back. Does not keep the process alive,
   * unless `keepAlive`: for what somebody who asked for it waits for.
   */
  setTimer(callback: () => void, delayMs: number, options?: { keepAlive: boolean }): () => void
}

/** What setTimeout can wait at most; it takes anything longer for 1 ms. */
const LONGEST_TIMEOUT_MS = 2 ** 31 - 1

export const systemClock: Clock = {
  // Looked up anew: a test that fakes the date means the dates of entries too.
  now: () => Date.now(),
  monotonic,
  setTimer(callback, delayMs, { keepAlive } = { keepAlive: false }) {
    let timer: NodeJS.Timeout | undefined
    const wait = (leftMs: number) => {
      const stepMs = Math.min(leftMs, LONGEST_TIMEOUT_MS)
      timer = setTimeout(() => (leftMs > stepMs ? wait(leftMs - stepMs) : callback()), stepMs)
      if (!keepAlive) timer.unref()
    }
    wait(delayMs)
    return () => clearTimeout(timer)
  },
}

/** Waits, and keeps the process alive meanwhile; rejects with the signal's reason once that is aborted. */
export function pauseOrAbort(clock: Clock, delayMs: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    const abort = () => {
      cancel()
      reject(signal!.reason)
    }
    const cancel = clock.setTimer(
      () => {
        signal?.removeEventListener('abort', abort)
        resolve()
      },
      delayMs,
      { keepAlive: true },
    )
    signal?.addEventListener('abort', abort, { once: true })
  })
}
