/** Unacknowledged chunks and bytes at which the streams of a process apply backpressure. */
const WINDOW = { chunks: 2048, bytes: 4 << 20 }

/** What one stream, or all of them, have sent and the owner has not answered. */
export interface Unacknowledged {
  chunks: number
  bytes: number
}

/**
 * The window that the streams of one client share. Once it is full, a stream can send only up to an equal share of it. So
 * no stream waits for another, and each that waits has a request that can time out. Streams that start one after another
 * exceed the window by its harmonic series: a thousand take 7.5 times its size, plus a chunk each.
 */
export class StreamWindow {
  readonly #total: Unacknowledged = { chunks: 0, bytes: 0 }
  /** The streams that have unacknowledged chunks. */
  #senders = 0

  /** Counts a chunk of the stream with the counters `own`: 1 when it is sent, and -1 when it is answered. */
  count(own: Unacknowledged, sign: 1 | -1, bytes: number): void {
    if (own.chunks === 0) this.#senders++
    own.chunks += sign
    own.bytes += sign * bytes
    this.#total.chunks += sign
    this.#total.bytes += sign * bytes
    if (own.chunks === 0) this.#senders--
  }

  isFullFor(own: Unacknowledged): boolean {
    return fills(this.#total, 1) && fills(own, this.#senders)
  }
}

function fills({ chunks, bytes }: Unacknowledged, times: number): boolean {
  return chunks * times >= WINDOW.chunks || bytes * times >= WINDOW.bytes
}
