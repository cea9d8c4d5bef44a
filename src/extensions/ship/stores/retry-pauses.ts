import { onAbort } from '../../../util/abort.js'
import type { Clock } from '../../../util/clock.js'

const MAX_PAUSE_MS = 30_000

interface Pause {
  readonly startedAt: number
  readonly end: () => void
  cancelTimer: () => void
}

/** The pauses before retries. They are shortened while a caller waits, so that its deadline does not pass in one. */
export class RetryPauses {
  readonly #clock: Clock
  readonly #signal: AbortSignal | undefined
  /** The running pauses and their lengths. */
  readonly #pauses = new Map<Pause, number>()
  /** How many callers have asked for each limit. */
  readonly #limits = new Map<number, number>()

  constructor(clock: Clock, signal: AbortSignal | undefined) {
    this.#clock = clock
    this.#signal = signal
  }

  /** The longest pause that is allowed now. */
  get maxMs(): number {
    return Math.min(MAX_PAUSE_MS, ...this.#limits.keys())
  }

  /** Keeps the process alive. Rejects with the signal's reason. */
  async wait(delayMs: number): Promise<void> {
    const signal = this.#signal
    signal?.throwIfAborted()
    await new Promise<void>(resolve => {
      const end = () => {
        pause.cancelTimer()
        unsubscribe?.()
        this.#pauses.delete(pause)
        resolve()
      }
      const unsubscribe = signal && onAbort(signal, end)
      const pause: Pause = { startedAt: this.#clock.monotonic(), end, cancelTimer: () => {} }
      this.#schedule(pause, Math.min(delayMs, this.maxMs))
    })
    signal?.throwIfAborted()
  }

  /**
   * Limits all pauses to `maxMs` until the returned function is called. A running pause counts from its start, so any
   * number of callers cause at most one retry per `maxMs`.
   */
  limit(maxMs: number): () => void {
    this.#limits.set(maxMs, (this.#limits.get(maxMs) ?? 0) + 1)
    for (const [pause, delayMs] of this.#pauses) if (delayMs > maxMs) this.#schedule(pause, maxMs)
    return () => {
      const callers = this.#limits.get(maxMs)! - 1
      if (callers === 0) this.#limits.delete(maxMs)
      else this.#limits.set(maxMs, callers)
    }
  }

  /** Ends the running pauses now. */
  skip(): void {
    for (const pause of this.#pauses.keys()) pause.end()
  }

  #schedule(pause: Pause, delayMs: number): void {
    const leftMs = pause.startedAt + delayMs - this.#clock.monotonic()
    pause.cancelTimer()
    pause.cancelTimer = this.#clock.setTimer(pause.end, Math.max(0, leftMs), { keepAlive: true })
    this.#pauses.set(pause, delayMs)
  }
}
