import { clearTimeout, monotonic, setTimeout } from './timers.js'

/** The time source, injectable for tests. */
export interface Clock {
  /** Wall-clock milliseconds since the Unix epoch. May step in either direction. */
  now(): number
  /** Monotonic milliseconds. */
  monotonic(): number
  /**
   * Calls `callback` after `delayMs`, which may be Infinity, and returns a cancel function. The timer keeps the process
   * alive only with `keepAlive`.
   */
  setTimer(callback: () => void, delayMs: number, options?: { keepAlive: boolean }): () => void
}

/** setTimeout() treats a longer delay as 1 ms. */
const LONGEST_TIMEOUT_MS = 2 ** 31 - 1

export const systemClock: Clock = {
  // Not captured at import, so that a faked Date applies to entry timestamps.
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

/** Sleeps while keeping the process alive. Rejects with the signal's reason on abort. */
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

/** Waits for `promise` while keeping the process alive. Resolves with false if it is still pending after `timeoutMs`. */
export function settlesWithin(clock: Clock, promise: Promise<unknown>, timeoutMs: number): Promise<boolean> {
  return new Promise(resolve => {
    const cancel = clock.setTimer(() => resolve(false), timeoutMs, { keepAlive: true })
    const end = () => {
      cancel()
      resolve(true)
    }
    promise.then(end, end)
  })
}
