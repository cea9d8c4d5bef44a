import { ManualClock } from './manual-clock.js'

/**
 * A clock that jumps to the next timer that keeps the process alive, such as a backoff. Background timers fire when the
 * time passes them but never move it, so the time at each handler call does not depend on the log's I/O.
 */
export class VirtualClock extends ManualClock {
  readonly #awaited = new Set<{ at: number }>()

  override setTimer(callback: () => void, delayMs: number, options?: { keepAlive: boolean }): () => void {
    if (!options?.keepAlive) return super.setTimer(callback, delayMs)

    const timer = { at: this.monotonic() + delayMs }
    const cancel = super.setTimer(() => {
      this.#awaited.delete(timer)
      callback()
    }, delayMs)
    this.#awaited.add(timer)
    setImmediate(() => this.#jump())

    return () => {
      this.#awaited.delete(timer)
      cancel()
    }
  }

  /** Resolves after `delayMs`, or when `signal` aborts. */
  sleep(delayMs: number, signal: AbortSignal): Promise<void> {
    return new Promise(resolve => {
      const end = () => {
        cancel()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const cancel = this.setTimer(end, delayMs, { keepAlive: true })
      signal.addEventListener('abort', end)
    })
  }

  #jump(): void {
    const next = Math.min(...[...this.#awaited].map(({ at }) => at))
    if (next < Infinity) this.advance(next - this.monotonic())
  }
}
