/** Unacknowledged chunks and bytes at which the streams of a process apply backpressure. */
const WINDOW = { chunks: 2048, bytes: 4 << 20 }

/** What one stream has sent and the owner has not answered. */
export interface Unacknowledged {
  /** Oldest first. Each resolves when its chunk has left the window. */
  readonly chunks: Set<Promise<void>>
  bytes: number
}

/**
 * The window that the streams of one client share. Once it is full, a stream can send only up to an equal share of it. So
 * no stream waits for another, and each that waits has a request that can time out. Streams that start one after another
 * exceed the window by its harmonic series: a thousand take 7.5 times its size, plus a chunk each.
 */
export class StreamWindow {
  #chunks = 0
  #bytes = 0
  /** The streams that have unacknowledged chunks. */
  #senders = 0

  /** Keeps a chunk in the window, and in its stream's `own`, until `answered` resolves. That promise must not reject. */
  add(own: Unacknowledged, bytes: number, answered: Promise<unknown>): void {
    const left: Promise<void> = answered.then(() => {
      own.chunks.delete(left)
      own.bytes -= bytes
      this.#chunks--
      this.#bytes -= bytes
      if (own.chunks.size === 0) this.#senders--
    })
    if (own.chunks.size === 0) this.#senders++
    own.chunks.add(left)
    own.bytes += bytes
    this.#chunks++
    this.#bytes += bytes
  }

  isFullFor({ chunks, bytes }: Unacknowledged): boolean {
    return fills(this.#chunks, this.#bytes) && fills(chunks.size * this.#senders, bytes * this.#senders)
  }
}

function fills(chunks: number, bytes: number): boolean {
  return chunks >= WINDOW.chunks || bytes >= WINDOW.bytes
}
