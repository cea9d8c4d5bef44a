import { BufferView } from '../bytes/buffers.js'
import type { Window } from '../bytes/memory.js'

/** Bytes decoded at once. Bounds the memory that one retained substring pins. */
const RUN_BYTES = 16 << 10
/** For a longer payload, a call into Node.js costs less than looking for other characters than ASCII. */
const MAX_SLICED_BYTES = 512
/** V8 copies a substring of up to this length. A longer one would pin its run, and programs keep keys. */
const MAX_SLICED_KEY = 12

/** Turns ranges of a window into payloads and keys. Short texts are substrings of a run that is decoded once. */
export class WindowContent {
  readonly window: Window
  /** These two getters of a Buffer cost as much as creating a view. */
  readonly #buffer: ArrayBufferLike
  readonly #byteOffset: number
  readonly #end: number
  /** The window from `#runStart`, with one character for each byte. */
  #run = ''
  #runStart = 0

  /** No range may reach beyond `end`. */
  constructor(window: Window, end = window.length) {
    this.window = window
    this.#buffer = window.bytes.buffer
    this.#byteOffset = window.bytes.byteOffset
    this.#end = end
  }

  view(from: number, to: number): Buffer {
    return new BufferView(this.#buffer, this.#byteOffset + from, to - from)
  }

  /** Decodes a payload, which zeros follow up to a whole word. Returns a view if it may not be valid UTF-8. */
  text(from: number, to: number): string | Buffer {
    const { bytes, words } = this.window
    // Runs only move forward, so that no order of calls decodes the window more than once.
    if (from < this.#runStart || to - from > MAX_SLICED_BYTES || !isAscii(words, from, to)) {
      const text = bytes.toString('utf8', from, to)
      return text.includes('\ufffd') ? this.view(from, to) : text
    }
    if (to > this.#runStart + this.#run.length) {
      this.#runStart = from
      this.#run = bytes.toString('latin1', from, Math.min(this.#end, from + RUN_BYTES))
    }
    return this.#run.slice(from - this.#runStart, to - this.#runStart)
  }

  asciiKey(from: number, to: number): string {
    const start = this.#runStart
    const isInRun = from >= start && to <= start + this.#run.length
    if (isInRun && to - from <= MAX_SLICED_KEY) return this.#run.slice(from - start, to - start)
    return this.window.bytes.toString('latin1', from, to)
  }
}

function isAscii(words: Int32Array, from: number, to: number): boolean {
  let bits = from === to ? 0 : words[from >> 2]! >> (8 * (from & 3))
  for (let word = (from >> 2) + 1; word < (to + 3) >> 2; word++) bits |= words[word]!
  return (bits & 0x80808080) === 0
}
