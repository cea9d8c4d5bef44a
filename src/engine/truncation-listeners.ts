import type { TruncatedRange, TruncationListener } from '../common/backend/log.js'
import { Roster } from '../util/roster.js'

/** Implements `LogReader.onTailTruncation()`. */
export class TruncationListeners {
  readonly #listeners = new Roster<TruncationListener>()

  add(listener: TruncationListener): () => void {
    return this.#listeners.add(listener)
  }

  /** Listeners that are added during the call are not notified. */
  notify(keptIndex: number, range: TruncatedRange): void {
    for (const listener of this.#listeners.list()) listener(keptIndex, range)
  }
}
