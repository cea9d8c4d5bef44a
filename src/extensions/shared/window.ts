/** Unanswered requests and bytes at which the streams of a process apply backpressure. */
const WINDOW = { requests: 2048, bytes: 4 << 20 }

/** What one stream has sent and the owner has not answered. */
export interface Unacknowledged {
  /** Oldest first. Each resolves when its request has left the window. */
  readonly requests: Set<Promise<void>>
  bytes: number
}

/**
 * The window that the streams of one client share. Once it is full, a stream can send only up to an equal share of it. So
 * no stream waits for another, and each that waits has a request that can time out. Streams that start one after another
 * exceed the window by its harmonic series: a thousand take 7.5 times its size, plus a chunk each.
 */
export class StreamWindow {
  #requests = 0
  #bytes = 0
  /** The streams that have unanswered requests. */
  #senders = 0

  /** Keeps a request in the window, and in its stream's `own`, until `answered` resolves. That promise must not reject. */
  add(own: Unacknowledged, request: { readonly bytes: number }, answered: Promise<unknown>): void {
    const left: Promise<void> = answered.then(() => {
      own.requests.delete(left)
      this.resize(own, -request.bytes)
      this.#requests--
      if (own.requests.size === 0) this.#senders--
    })
    if (own.requests.size === 0) this.#senders++
    own.requests.add(left)
    this.#requests++
    this.resize(own, request.bytes)
  }

  /** Call it when a request in the window has grown by `bytes`. */
  resize(own: Unacknowledged, bytes: number): void {
    own.bytes += bytes
    this.#bytes += bytes
  }

  isFullFor({ requests, bytes }: Unacknowledged): boolean {
    return fills(this.#requests, this.#bytes) && fills(requests.size * this.#senders, bytes * this.#senders)
  }
}

function fills(requests: number, bytes: number): boolean {
  return requests >= WINDOW.requests || bytes >= WINDOW.bytes
}
