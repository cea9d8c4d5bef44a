/** A size that fails is tried again after at most this many successful calls. */
const MAX_PROBE_INTERVAL = 64
/** The search for a sink's limit ends when a size that works is within this fraction of one that was refused. */
const PRECISION = 1 / 16
/** The share of its size that the limit keeps if the search has ended too close to the sink's limit. */
const STEP_BACK = 7 / 8

/**
 * Learns how large a chunk the handler can process, for a sink with a body limit or a slow link. Sizes are in entries,
 * or in batches with `wholeBatches`.
 *
 * The limit shrinks when the error policy splits a chunk. The cause may pass, so the limit then probes like TCP's
 * congestion window: it doubles on success, and is back at `n` within log2(n) calls. If the larger size is split too,
 * the limit returns to the size that worked, and the next probe comes four times later.
 *
 * After a refused probe, the next ones bisect the range between the two sizes. With doubling alone, the calls could stay
 * at half of the sink's limit, and never catch up with a source that needs more. Entries vary in size, so a
 * size that the search has found can be refused later. The limit then steps back once, and halves if that fails too.
 */
export class ChunkLimit {
  #size = Infinity
  /** The largest size that has succeeded since the limit last shrank, or 0. */
  #proven = 0
  /** The size of the last probe that was refused, or 0. */
  #refused = 0
  #successes = 0
  #probeInterval = 1

  get size(): number {
    return this.#size
  }

  /** Whether a chunk is larger than the size that is known to work. */
  #isProbe(size: number): boolean {
    return this.#proven > 0 && size > this.#proven
  }

  succeeded(size: number): void {
    if (this.#size === Infinity) return

    const isFull = size >= this.#size
    if (isFull && this.#isProbe(size)) this.#probeInterval = 1
    this.#proven = Math.max(this.#proven, size)
    if (!isFull) return

    this.#successes++
    if (this.#successes < this.#probeInterval) return
    const step = Math.floor((this.#refused - this.#size) / 2)
    const isSearching = 2 * step > this.#size * PRECISION
    this.#size += isSearching ? step : this.#size
    this.#successes = 0
  }

  /** A chunk of `size` was split. A timeout starts no search, because calls that just meet it would often miss it. */
  failed(size: number, hasTimedOut: boolean): void {
    // A part that fails right after its chunk may have an entry at fault, which only halving finds quickly.
    const hasWorked = this.#successes > 0
    this.#successes = 0
    const isProbe = this.#isProbe(size)
    const isNearLimit = hasWorked && !isProbe && !hasTimedOut && size > this.#refused / 2 && size < this.#refused
    this.#refused = isProbe && !hasTimedOut ? size : 0
    if (isNearLimit) this.#proven = Math.floor(size * STEP_BACK)

    if (isProbe || isNearLimit) {
      this.#size = this.#proven
      this.#probeInterval = Math.min(4 * this.#probeInterval, MAX_PROBE_INTERVAL)
    } else {
      this.#size = Math.ceil(size / 2)
      this.#proven = 0
      this.#probeInterval = 1
    }
  }
}
