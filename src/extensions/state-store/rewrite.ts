import { sizes } from '../../core/tuning.js'
import type { KeyedItem, State } from './state.js'
import { sizeOf } from './value.js'

/** Beyond its minimum, a slice copies this multiple of what the commits before it have written, so that the copy outruns them. */
const PACE = 2

/** Cuts a copy of the state into slices. See `Committer.beginRewrite`. */
export class Rewrite {
  /** The changelog's index at which the copy starts. */
  readonly from: number
  /** The logged size before `from`. */
  readonly obsoleteSize: number
  readonly #items: Iterator<KeyedItem>
  /** The logged size after the last slice. */
  #loggedSize: number
  #isCopied = false

  constructor(state: State, from: number, loggedSize: number) {
    this.from = from
    this.obsoleteSize = loggedSize
    this.#items = state.scan()
    this.#loggedSize = loggedSize
  }

  get isCopied(): boolean {
    return this.#isCopied
  }

  /** Takes each item from the state only when it is asked for. No transaction may run until the last one is written. */
  *nextSlice(loggedSize: number): Generator<KeyedItem> {
    const end = loggedSize + sizes.rewriteSliceSize + PACE * (loggedSize - this.#loggedSize)
    for (this.#loggedSize = loggedSize; this.#loggedSize < end; ) {
      const next = this.#items.next()
      if (next.done) {
        this.#isCopied = true
        return
      }
      this.#loggedSize += sizeOf(...next.value)
      yield next.value
    }
  }
}
