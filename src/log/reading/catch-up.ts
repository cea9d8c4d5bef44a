import type { CursorOptions } from '../../core/backend.js'
import type { CaughtUpMarker, Chunk } from '../../core/types.js'

/** Tracks whether a cursor has reached the end of the log, calls its callbacks and creates `caughtUp` markers. */
export class CatchUp<T> {
  readonly #options: Pick<CursorOptions<T>, 'markers' | 'onCaughtUp' | 'onFellBehind'>
  #isCaughtUp = false
  /** Index of the pending `caughtUp` marker. */
  #marker: number | undefined

  constructor(options: CursorOptions<T>) {
    this.#options = options
  }

  get isCaughtUp(): boolean {
    return this.#isCaughtUp
  }

  get hasMarker(): boolean {
    return this.#marker !== undefined
  }

  /** The cursor has read up to `lastIndex`, the end of the log. */
  reached(lastIndex: number): void {
    if (this.#isCaughtUp) return
    this.#isCaughtUp = true
    if (this.#options.markers) this.#marker = lastIndex
    this.#options.onCaughtUp?.(lastIndex)
  }

  /** The cursor has read up to `lastIndex`, and more entries follow. */
  fellBehind(lastIndex: number): void {
    if (!this.#isCaughtUp) return
    this.#isCaughtUp = false
    this.#options.onFellBehind?.(lastIndex)
  }

  /** Drops a pending marker beyond `index`, the last surviving entry. The cursor creates a new one at the end. */
  truncated(index: number): void {
    if (this.#marker === undefined || this.#marker <= index) return
    this.#marker = undefined
    this.#isCaughtUp = false
  }

  /** Returns the pending marker, if any, as a chunk with an empty index range. */
  takeMarker(): Chunk<T> | undefined {
    const index = this.#marker
    if (index === undefined) return undefined
    this.#marker = undefined
    const marker: CaughtUpMarker = { marker: 'caughtUp', index }
    return Object.assign([marker], { firstIndex: index + 1, lastIndex: index }) as unknown as Chunk<T>
  }
}
