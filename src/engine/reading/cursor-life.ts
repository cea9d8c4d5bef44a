export type Outcome = { readonly kind: 'ended' } | { readonly kind: 'failed'; readonly error: unknown }

type OpenPhase = 'unconfirmed' | 'ready' | 'loading' | 'waiting'

export const ENDED: Outcome = { kind: 'ended' }

/**
 * What a cursor is doing. It is in exactly one of these phases, and it can end or fail in any of the first four.
 *
 *   unconfirmed ──► ready ◄──► loading
 *                     ▲
 *                     └──────► waiting
 *
 * - unconfirmed: the range of a bounded read comes from the log's state at the start, which must have been current.
 * - ready: the cursor takes steps whenever a next() is pending.
 * - loading: it runs again when its I/O completes.
 * - waiting: it has delivered everything, and runs again when the log changes.
 * - ended: close() was called, `to` was reached, or the log of a live cursor closed.
 * - failed: close(reason) was called, a read failed, or entries were lost. Every later next() rejects.
 */
export class CursorLife {
  #phase: OpenPhase | Outcome
  /** Cancels the wake-up of the last wait. */
  #unwatch: (() => void) | undefined

  constructor(phase: 'unconfirmed' | 'ready') {
    this.#phase = phase
  }

  get isOpen(): boolean {
    return typeof this.#phase === 'string'
  }

  get mayStep(): boolean {
    return this.#phase === 'ready' || this.#phase === 'unconfirmed'
  }

  get isWaiting(): boolean {
    return this.#phase === 'waiting'
  }

  /** Undefined while the cursor is open. */
  get outcome(): Outcome | undefined {
    return typeof this.#phase === 'string' ? undefined : this.#phase
  }

  /** Returns true once, if the cursor must confirm its range now. */
  startConfirming(): boolean {
    return this.#move('unconfirmed', 'ready')
  }

  startLoading(): void {
    this.#move('ready', 'loading')
  }

  stopLoading(): void {
    this.#move('loading', 'ready')
  }

  startWaiting(unwatch: (() => void) | undefined): void {
    this.#unwatch = unwatch
    this.#move('ready', 'waiting')
  }

  /** The cursor has entries to read, and stops counting as waiting, although it has not run yet. */
  markWoken(): void {
    this.#move('waiting', 'ready')
  }

  stopWaiting(): void {
    this.#unwatch?.()
    this.#unwatch = undefined
    this.markWoken()
  }

  /** Returns false if the cursor already has an outcome, which then stays. */
  finish(outcome: Outcome): boolean {
    if (!this.isOpen) return false
    this.#phase = outcome
    return true
  }

  /** Does nothing in another phase, because a filter or a caller may close the cursor at any time. */
  #move(from: OpenPhase, to: OpenPhase): boolean {
    if (this.#phase !== from) return false
    this.#phase = to
    return true
  }
}
