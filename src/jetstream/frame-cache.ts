import type { Frame } from './frame.js'

/** A place in the stream that is known: entries from `firstIndex` to `lastIndex` lie in the message `seq`. */
export interface Landmark {
  seq: number
  firstIndex: number
  lastIndex: number
}

const MOST_LANDMARKS = 4096

/** Frames that were read or written last, by index, and where those lie that are no longer kept. Only of what belongs to the log. */
export class FrameCache {
  readonly #maxBytes: number
  /** By sequence; the one used last comes last. */
  readonly #frames = new Map<number, Frame>()
  #bytes = 0
  /** By sequence, and so by index too. */
  #landmarks: Landmark[] = []

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** `part`: what of its entries belongs to the log. */
  keep(frame: Frame, { from, to }: { from: number; to: number }): void {
    if (!this.#frames.delete(frame.seq)) this.#bytes += frame.length
    this.#frames.set(frame.seq, frame)
    this.#note({ seq: frame.seq, firstIndex: from, lastIndex: to })
    for (const [seq, oldest] of this.#frames) {
      if (this.#bytes <= this.#maxBytes || this.#frames.size === 1) break
      this.#frames.delete(seq)
      this.#bytes -= oldest.length
    }
  }

  /** The frame that holds an index, if it is here. */
  holding(index: number): Frame | undefined {
    const mark = this.#landmarks[this.#placeOf(index)]
    if (mark === undefined || index > mark.lastIndex) return undefined
    const frame = this.#frames.get(mark.seq)
    if (frame === undefined) return undefined
    this.#frames.delete(mark.seq)
    this.#frames.set(mark.seq, frame)
    return frame.upTo(mark.lastIndex)
  }

  /** The known place that holds an index or is the nearest in front of it, and the nearest behind it. */
  around(index: number): { before: Landmark | undefined; behind: Landmark | undefined } {
    const place = this.#placeOf(index)
    return { before: this.#landmarks[place], behind: this.#landmarks[place + 1] }
  }

  /** The log was cut or reset: what is known may not be so any more. */
  clear(): void {
    this.#frames.clear()
    this.#landmarks = []
    this.#bytes = 0
  }

  #note(mark: Landmark): void {
    const place = this.#placeOf(mark.firstIndex)
    if (this.#landmarks[place]?.seq === mark.seq) return
    if (place === this.#landmarks.length - 1) this.#landmarks.push(mark)
    else this.#landmarks.splice(place + 1, 0, mark)
    if (this.#landmarks.length > MOST_LANDMARKS)
      this.#landmarks = this.#landmarks.filter((one, at) => at % 2 === 0 || this.#frames.has(one.seq))
  }

  /** Place of the last landmark that does not begin behind an index; -1: there is none. */
  #placeOf(index: number): number {
    let low = 0
    let high = this.#landmarks.length
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#landmarks[middle]!.firstIndex <= index) low = middle + 1
      else high = middle
    }
    return low - 1
  }
}
