import type { CursorOptions } from '../../core/backend.js'

/** Tracks whether a cursor has reached the end of the log, and calls its callbacks. */
export class CatchUp<T> {
  readonly #options: Pick<CursorOptions<T>, 'onCaughtUp' | 'onFellBehind'>
  #isCaughtUp = false

  constructor(options: CursorOptions<T>) {
    this.#options = options
  }

  get isCaughtUp(): boolean {
    return this.#isCaughtUp
  }

  /** The cursor has read up to `lastIndex`, the end of the log. */
  reached(lastIndex: number): void {
    if (this.#isCaughtUp) return
    this.#isCaughtUp = true
    this.#options.onCaughtUp?.(lastIndex)
  }

  /** The cursor has read up to `lastIndex`, and more entries follow. */
  fellBehind(lastIndex: number): void {
    if (!this.#isCaughtUp) return
    this.#isCaughtUp = false
    this.#options.onFellBehind?.(lastIndex)
  }
}
