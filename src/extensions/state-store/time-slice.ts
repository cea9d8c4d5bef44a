import { monotonic, nextTurn, TIME_SLICE_MS } from '../../util/timers.js'

/** Tells synchronous work when to give the event loop a turn. */
export class TimeSlice {
  #endsAt = monotonic() + TIME_SLICE_MS

  get isOver(): boolean {
    return monotonic() >= this.#endsAt
  }

  /** Whether half as much time again has passed. */
  get isLongOver(): boolean {
    return monotonic() >= this.#endsAt + TIME_SLICE_MS / 2
  }

  /** Starts the next slice after a turn of the event loop. */
  async next(): Promise<void> {
    await nextTurn()
    this.#endsAt = monotonic() + TIME_SLICE_MS
  }
}
