import { bisect } from '../../util/arrays.js'
import { LruMap } from '../../util/lru-map.js'
import type { Frame } from './frame.js'

type FrameLocation = Pick<Frame, 'seq' | 'firstIndex' | 'lastIndex'>

const MAX_EVICTED_LOCATIONS = 4096

/** An LRU cache of live frames. Keeps the locations of some evicted frames as a sparse index. */
export class FrameCache {
  readonly #maxBytes: number
  /** By sequence. */
  readonly #frames = new LruMap<number, Frame>()
  #bytes = 0
  /** Sorted by index. */
  #locations: FrameLocation[] = []

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  add(frame: Frame): void {
    this.#bytes += frame.retainedBytes - (this.#frames.peek(frame.seq)?.retainedBytes ?? 0)
    this.#frames.set(frame.seq, frame)
    this.#addLocation(frame)
    while (this.#bytes > this.#maxBytes && this.#frames.size > 1) {
      const oldest = this.#frames.oldestKey!
      this.#bytes -= this.#frames.peek(oldest)!.retainedBytes
      this.#frames.delete(oldest)
    }
  }

  get(index: number): Frame | undefined {
    const location = this.#locations[this.#findSlot(index)]
    const frame = location && this.#frames.peek(location.seq)
    if (frame === undefined || index > frame.lastIndex) return undefined
    return this.#frames.get(frame.seq)
  }

  /** The last known frame that starts at or before `index`, and the first that starts after it. */
  neighbors(index: number): { before: FrameLocation | undefined; after: FrameLocation | undefined } {
    const slot = this.#findSlot(index)
    return { before: this.#locations[slot], after: this.#locations[slot + 1] }
  }

  clear(): void {
    this.#frames.clear()
    this.#locations = []
    this.#bytes = 0
  }

  #addLocation({ seq, firstIndex, lastIndex }: Frame): void {
    const slot = this.#findSlot(firstIndex)
    if (this.#locations[slot]?.seq === seq) return
    this.#locations.splice(slot + 1, 0, { seq, firstIndex, lastIndex })
    if (this.#locations.length > this.#frames.size + MAX_EVICTED_LOCATIONS)
      this.#locations = this.#locations.filter(({ seq }, i) => i % 2 === 0 || this.#frames.peek(seq) !== undefined)
  }

  /** The slot of the last location that starts at or before `index`, or -1. */
  #findSlot(index: number): number {
    return bisect(0, this.#locations.length, slot => this.#locations[slot]!.firstIndex > index) - 1
  }
}
