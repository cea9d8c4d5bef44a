import { refusedResult } from '../../common/callbacks.js'
import { builtin } from '../../util/builtins.js'
import type { Snapshots } from '../snapshots/store.js'

/** Calls of `decide` are checked until their states add up to this size. That covers tests, and spares a large state. */
const CHECKED_BYTES = 1_000_000
/** A smaller state counts as this, because each check also has a fixed cost. */
const MIN_STATE_BYTES = 1000

/**
 * Refuses a `decide` that modifies the state. A later update would store a change that only the copy has. Both states
 * then agree, so only the moment of the call shows it.
 */
export class ModificationCheck<State> {
  readonly #store: Snapshots<State>
  readonly #onModified: () => void
  #checkedBytes = 0

  constructor(store: Snapshots<State>, onModified: () => void) {
    this.#store = store
    this.#onModified = onModified
  }

  run<Result>(decide: (state: State) => Result, state: State): Result {
    if (this.#checkedBytes >= CHECKED_BYTES) return decide(state)
    const before = this.#store.encode(state)
    this.#checkedBytes += Math.max(before.length, MIN_STATE_BYTES)
    try {
      return decide(state)
    } finally {
      this.#assertUnchanged(before, state)
    }
  }

  #assertUnchanged(before: Uint8Array, state: State): void {
    if (!this.#hasChanged(before, state)) return
    this.#onModified()
    throw refusedResult(
      'decide() has modified the state, so its values were not appended. Copy what you change, as in [...items, item]',
    )
  }

  /** It compares what a snapshot would have, because an object of a library may have caches that a read fills. */
  #hasChanged(before: Uint8Array, state: State): boolean {
    const store = this.#store
    const { isDeepStrictEqual } = builtin('util')
    try {
      const after = store.encode(state)
      if (Buffer.compare(before, after) === 0) return false
      // Equal states can have different bytes, for example if they are encrypted.
      const decoded = store.decode(after, 0)
      if (isDeepStrictEqual(decoded, store.decode(before, 0))) return false
      // A difference proves nothing if no two copies are equal, as with closures or random ids.
      return isDeepStrictEqual(decoded, store.roundTrip(state, 0))
    } catch {
      return true // The state could be encoded before the call.
    }
  }
}
