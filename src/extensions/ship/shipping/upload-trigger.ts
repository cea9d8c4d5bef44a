import type { Clock } from '../../../util/clock.js'
import { deferred, SharedWait } from '../../../util/waiters.js'

/** Lets the upload loop sleep until its interval has passed or a caller needs an upload. */
export class UploadTrigger {
  readonly #clock: Clock
  /** Resolved by the next upload to start. */
  #request: SharedWait | undefined
  #endSleep = () => {}

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get isRequested(): boolean {
    return this.#request !== undefined
  }

  /** Starts an upload now, or directly after the one that is running. */
  request(): SharedWait {
    this.#request ??= new SharedWait()
    this.wake()
    return this.#request
  }

  /** The loop calls this before an upload, and resolves the result after it. A later request needs another upload. */
  takeRequest(): SharedWait | undefined {
    const request = this.#request
    this.#request = undefined
    return request
  }

  /** Ends the current sleep. Unlike request(), it has no effect during an upload. */
  wake(): void {
    this.#endSleep()
  }

  async sleep(delayMs: number): Promise<void> {
    const { promise, resolve } = deferred<void>()
    this.#endSleep = resolve
    await promise.finally(this.#clock.setTimer(resolve, Math.max(delayMs, 1)))
  }
}
