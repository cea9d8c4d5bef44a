import type { Memory, Window } from '../../codec/bytes/memory.js'
import { sizes } from '../../common/tuning.js'
import { findSegment, type Segment } from '../../segments/model/segment.js'
import type { WindowRequest } from '../../segments/reading/window.js'
import { awaitedLater } from '../../util/promises.js'
import type { ReadSide } from './read-side.js'

interface ReadAhead extends WindowRequest {
  segment: Segment
  window: Promise<Window>
}

/** Reads windows (byte ranges of a segment) for one cursor, with one window of read-ahead. */
export class WindowReader {
  readonly #side: ReadSide
  #ahead: ReadAhead | undefined
  #currentBytes = 0
  readonly #reusesBuffers: boolean
  /** The last window that was returned, and the one before it. Set only if buffers are reused. */
  #current: Memory | undefined
  #spare: Memory | undefined

  /**
   * With `reusesBuffers`, a window is valid only until the next `read()`. That saves a page fault per 4 KiB, and
   * garbage that only a major GC frees.
   */
  constructor(side: ReadSide, reusesBuffers: boolean) {
    this.#side = side
    this.#reusesBuffers = reusesBuffers
  }

  /** Returns the permitted read size, which is reduced once the budget of the log's cursors is used up. */
  grant(wanted: number): number {
    const fits = this.#side.windowBytes + wanted <= sizes.windowBudgetBytes
    return fits ? wanted : Math.min(wanted, sizes.smallWindowBytes)
  }

  /** Uses the read-ahead window if it starts at the requested offset. Its size may differ from the request. */
  async read(segment: Segment, request: WindowRequest): Promise<{ window: Window; requestedBytes: number }> {
    const ahead = this.#ahead
    const isHit = ahead?.segment === segment && ahead.offset === request.offset
    this.#spare = this.#current
    this.#current = undefined
    this.#setCurrentBytes(isHit ? ahead.length : request.length)
    this.#discardReadAhead()
    const window = await (isHit ? ahead.window : this.#readWindow(segment, request))
    if (this.#reusesBuffers) this.#current = window
    return { window, requestedBytes: isHit ? ahead.length : request.length }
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
    const window = this.#readWindow(from, { offset: start, length })
    // read() reports the error if the window is ever used.
    awaitedLater(window)
    this.#ahead = { segment: from, offset: start, length, window }
    this.#side.windowBytes += length
  }

  /** Releases the current window. */
  release(): void {
    this.#setCurrentBytes(0)
  }

  /** Releases the current window and discards the read-ahead. */
  reset(): void {
    this.release()
    this.#discardReadAhead()
    this.#current = this.#spare = undefined
  }

  #readWindow(segment: Segment, request: WindowRequest): Promise<Window> {
    const spare = this.#spare
    this.#spare = undefined
    // A much larger buffer would defeat the memory budget, which counts the requested bytes.
    const fits = spare !== undefined && request.length <= spare.bytes.length && spare.bytes.length <= 2 * request.length
    return this.#side.readWindow(segment, request, fits ? spare : undefined)
  }

  #setCurrentBytes(bytes: number): void {
    this.#side.windowBytes += bytes - this.#currentBytes
    this.#currentBytes = bytes
  }

  #discardReadAhead(): void {
    if (this.#ahead === undefined) return
    this.#side.windowBytes -= this.#ahead.length
    this.#ahead = undefined
  }
}
