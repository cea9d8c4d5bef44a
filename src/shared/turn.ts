import type { CommandTurn } from '../core/internals.js'
import { systemClock } from '../util/clock.js'
import type { Link } from './link.js'

/** A long wait is a series of requests of at most this length, so that a long line is not taken for a frozen owner. */
const POLL_MS = 1000

/**
 * A command's place in the owner's lines, which all processes share. Without it, one process could lose every race for
 * a busy key. A new owner does not know the turn, which only costs the command another conflict.
 */
export class OwnerTurn implements CommandTurn {
  readonly id: number
  readonly keys: readonly string[]
  readonly #link: Link
  readonly #limitMs: number
  #startedAt: number | undefined
  #isEnded = false

  constructor(link: Link, keys: readonly string[], limitMs: number) {
    this.id = link.newStream()
    this.keys = keys
    this.#link = link
    this.#limitMs = limitMs
  }

  get isOver(): boolean {
    const hasExpired = this.#startedAt !== undefined && systemClock.monotonic() - this.#startedAt > this.#limitMs
    return this.#isEnded || hasExpired
  }

  async wait(signal: AbortSignal | undefined): Promise<void> {
    const waitMs = Math.min(POLL_MS, this.#link.config.timeoutMs / 2)
    const request = { op: 'turn', stream: this.id, keys: this.keys, limitMs: this.#limitMs, waitMs } as const

    while (this.#startedAt === undefined) {
      signal?.throwIfAborted()
      this.#link.assertUsable()
      const hasStarted = await this.#link.calls.call<boolean>(request, { signal })
      if (hasStarted) this.#startedAt = systemClock.monotonic()
    }
  }

  end(): void {
    if (this.#isEnded) return
    this.#isEnded = true
    void this.#link.release(this.id)
  }
}
