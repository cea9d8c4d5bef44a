import { type ControlState, livingPart } from './control.js'
import type { Frame } from './frame.js'
import type { Frames } from './frames.js'

/** The log whose frames are walked. */
interface RunHost {
  readonly control: ControlState
  readonly committedIndex: number
  readonly frames: Frames
}

/**
 * The frames of a log one behind the other, for one reader: from memory where they are, else many at a time, the next ones while the
 * reader is at work. Holds two answers of the server at most.
 */
export class FrameRun {
  readonly #log: RunHost
  /** Read and not yet asked for. */
  #read: Frame[] = []
  #frame: Frame | undefined
  #coming: Promise<Frame[]> | undefined

  constructor(log: RunHost) {
    this.#log = log
  }

  forget(): void {
    this.#read = []
    this.#frame = undefined
    this.#coming = undefined
  }

  /** The frame that holds an index; those asked for one after the other cost least. */
  async holding(index: number): Promise<Frame> {
    if (this.#frame !== undefined && this.#holds(this.#frame, index)) return this.#frame
    const kept = this.#log.frames.cache.holding(index)
    const found = kept ?? this.#take(index) ?? (await this.#readOn(index)) ?? (await this.#log.frames.holding(index))
    this.#frame = found
    return found
  }

  /** From what was read ahead. What is missing there is for others to find. */
  #take(index: number): Frame | undefined {
    while (this.#read.length > 0) {
      const frame = this.#read.shift()!
      const part = frame.isControl ? undefined : livingPart(this.#log.control, frame)
      if (part === undefined || part.to < index) continue
      if (part.from <= index) return frame.upTo(part.to)
      this.#read.unshift(frame)
      return undefined
    }
    return undefined
  }

  async #readOn(index: number): Promise<Frame | undefined> {
    const last = this.#frame
    if (last === undefined || last.lastIndex + 1 !== index) return undefined
    const { frames } = this.#log
    const coming = this.#coming ?? frames.behind(last.seq)
    this.#coming = undefined
    const read = await coming
    if (this.#frame !== last || read.length === 0) return undefined
    this.#read = read
    const { seq } = read.at(-1)!
    const found = this.#take(index)
    if (found !== undefined && this.#isFarFromEnd()) this.#readAhead(seq)
    return found
  }

  #readAhead(seq: number): void {
    this.#coming = this.#log.frames.behind(seq)
    this.#coming.catch(() => undefined) // Who asks for it is told.
  }

  #isFarFromEnd(): boolean {
    const next = this.#read.at(-1)?.lastIndex
    return next !== undefined && next < this.#log.committedIndex
  }

  #holds(frame: Frame, index: number): boolean {
    const part = livingPart(this.#log.control, frame)
    return part !== undefined && index >= part.from && index <= part.to
  }
}
