import type { CursorOptions } from '../../core/backend.js'
import type { CaughtUpMarker, Chunk } from '../../core/types.js'

/** Whether a cursor has read all there is, who is told of it, and with `markers` what is handed out between two chunks. */
export class CatchUp<T> {
  readonly #options: Pick<CursorOptions<T>, 'markers' | 'onCaughtUp' | 'onFellBehind'>
  #isCaughtUp = false
  /** The last entry that was committed when the cursor had read it, to be told between two chunks. */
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

  /** Everything up to `lastIndex` is read, and nothing more is there. */
  reached(lastIndex: number): void {
    if (this.#isCaughtUp) return
    this.#isCaughtUp = true
    if (this.#options.markers) this.#marker = lastIndex
    this.#options.onCaughtUp?.(lastIndex)
  }

  /** There is more behind `lastIndex` than the cursor has read. */
  fellBehind(lastIndex: number): void {
    if (!this.#isCaughtUp) return
    this.#isCaughtUp = false
    this.#options.onFellBehind?.(lastIndex)
  }

  /** Of an end that was cut off before anybody was told: it is told of the one that the log has now. */
  takenBack(index: number): void {
    if (this.#marker === undefined || this.#marker <= index) return
    this.#marker = undefined
    this.#isCaughtUp = false
  }

  /** A chunk of nothing but the marker, which covers no entry; undefined where there is none to tell. */
  takeMarker(): Chunk<T> | undefined {
    const index = this.#marker
    if (index === undefined) return undefined
    this.#marker = undefined
    const marker: CaughtUpMarker = { marker: 'caughtUp', index }
    return Object.assign([marker], { firstIndex: index + 1, lastIndex: index }) as unknown as Chunk<T>
  }
}
