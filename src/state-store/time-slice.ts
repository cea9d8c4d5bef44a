import { monotonic, nextTurn } from '../util/timers.js'

/** How long a store may keep timers and sockets waiting. A JetStream owner that is silent for seconds gets replaced. */
const SLICE_MS = 50

/** Tells synchronous work when to give the event loop a turn. */
export class TimeSlice {
  #endsAt = monotonic() + SLICE_MS

  get isOver(): boolean {
    return monotonic() >= this.#endsAt
  }

  /** Whether half as much time again has passed. */
  get isLongOver(): boolean {
    return monotonic() >= this.#endsAt + SLICE_MS / 2
  }

  /** Starts the next slice after a turn of the event loop. */
  async next(): Promise<void> {
    await nextTurn()
    this.#endsAt = monotonic() + SLICE_MS
  }
}
