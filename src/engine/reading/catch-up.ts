/**
 * How well a cursor follows the end of the log.
 *
 *   starting ──► caught-up ──► keeping-up
 *                 ▲     │          │
 *                 │     ▼          │
 *                 behind ◄─────────┘
 *
 * A cursor catches up when it reaches the end, and keeps up from its next chunk on. It is behind once it has waited
 * for I/O for a chunk that does not reach the end.
 */
export class CatchUp {
  #phase: 'starting' | 'caught-up' | 'keeping-up' | 'behind' = 'starting'
  /** Whether the cursor has waited for I/O since its last chunk. */
  #hasLoaded = false

  get isCaughtUp(): boolean {
    return this.#phase === 'keeping-up' || this.#phase === 'caught-up'
  }

  get keepsUp(): boolean {
    return this.#phase === 'keeping-up'
  }

  get hasEverCaughtUp(): boolean {
    return this.#phase !== 'starting'
  }

  onLoad(): void {
    this.#hasLoaded = true
  }

  onChunk(reachesEnd: boolean): void {
    if (this.isCaughtUp) this.#phase = this.#hasLoaded && !reachesEnd ? 'behind' : 'keeping-up'
    this.#hasLoaded = false
  }

  /** Returns false if the cursor was caught up already. */
  onEnd(): boolean {
    if (this.isCaughtUp) return false
    this.#phase = 'caught-up'
    return true
  }
}
