import type { Clock } from './clock.js'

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
