import type { Window } from '../../codec/bytes/memory.js'
import { findSegment, type Segment } from '../../segments/model/segment.js'
import type { WindowRequest } from '../../segments/reading/window.js'
import type { ReadSide } from './read-side.js'

interface Ahead extends WindowRequest {
  segment: Segment
  window: Promise<Window>
}

/** Reads windows (byte ranges of a segment) for one cursor, with one window of read-ahead. */
export class WindowReader {
  readonly #side: ReadSide
  #ahead: Ahead | undefined
  #inHand = 0

  constructor(side: ReadSide) {
    this.#side = side
  }

  grant(wanted: number): number {
    return this.#side.windows.grant(wanted)
  }

  /** Uses the read-ahead window if it starts at the requested offset. Its size may differ from the request. */
  async read(segment: Segment, request: WindowRequest): Promise<{ window: Window; asked: number }> {
    const ahead = this.#ahead
    const isIt = ahead?.segment === segment && ahead.offset === request.offset
    if (!isIt) this.forget()
    this.drop()
    this.#hold(isIt ? ahead.length : request.length)
    this.#forgetAhead()
    const window = await (isIt ? ahead.window : this.#side.readWindow(segment, request))
    return { window, asked: isIt ? ahead.length : request.length }
  }

  /** Starts a read at `offset`, or in the next segment, unless one is in flight or the memory budget is used up. */
  readAhead(segment: Segment, offset: number, wanted: number): void {
    if (this.#ahead !== undefined) return
    const isAtEnd = offset >= segment.end.offset
    const from = isAtEnd ? findSegment(this.#side.state.segments, segment.lastIndex + 1) : segment
    if (from === undefined) return
    const start = isAtEnd ? from.contentStart : offset
    const length = Math.min(wanted, from.end.offset - start)
    if (length <= 0 || this.grant(length) < length) return
    const window = this.#side.readWindow(from, { offset: start, length })
    // read() reports the error if the window is ever used.
    window.catch(() => undefined)
    this.#ahead = { segment: from, offset: start, length, window }
    this.#side.windows.add(length)
  }

  /** Releases the current window. */
  drop(): void {
    this.#hold(0)
  }

  /** Releases the current window and discards the read-ahead. */
  forget(): void {
    this.drop()
    this.#forgetAhead()
  }

  #hold(bytes: number): void {
    this.#side.windows.add(bytes - this.#inHand)
    this.#inHand = bytes
  }

  #forgetAhead(): void {
    if (this.#ahead === undefined) return
    this.#side.windows.add(-this.#ahead.length)
    this.#ahead = undefined
  }
}
