import type { Entry } from '../../core/types.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'

/** So many bytes are decoded at a time: a string that is kept keeps no more than that. The kernel's scratch holds twice as many. */
const RUN_BYTES = 16 << 10

/**
 * The data of entries that lie one behind the other in one buffer, as strings: of those whose bytes are all ASCII. They are decoded
 * together, and each is a slice of that.
 */
export class TextRun {
  readonly #entries: readonly Entry<Buffer>[]
  #first = 0
  /** Behind the last entry of the run. */
  #end = 0
  #text = ''
  /** Where each entry's text begins and ends; it begins at -1 where it takes a decoder. */
  readonly #places: number[] = []

  constructor(entries: readonly Entry<Buffer>[]) {
    this.#entries = entries
  }

  /** The text of entry number `i`; undefined where that takes a decoder. Asked for in ascending order, before anybody changes the entry. */
  at(i: number): string | undefined {
    if (i >= this.#end) this.#begin(i)
    const at = (i - this.#first) * 2
    const from = this.#places[at]!
    return from < 0 ? undefined : this.#text.slice(from, this.#places[at + 1])
  }

  /** All of the run is looked at here: what users do between two entries may use the scratch too. */
  #begin(first: number): void {
    const entries = this.#entries
    const places = this.#places
    const { buffer, byteOffset: start, length } = entries[first]!.data
    let end = start + length
    places.length = 0
    places.push(0, length)
    let i = first + 1
    for (; i < entries.length; i++) {
      const { data } = entries[i]!
      const from = data.byteOffset
      const to = from + data.length
      if (data.buffer !== buffer || from < end || to - start > RUN_BYTES) break
      places.push(from - start, to - start)
      end = to
    }
    this.#first = first
    this.#end = i
    // One alone gains nothing.
    if (wasmCodec === undefined || i - first < 2) {
      places.fill(-1)
      return
    }
    const bytes = Buffer.from(buffer as ArrayBuffer, start, end - start)
    wasmCodec.scratch.set(bytes)
    for (let at = 0; at < places.length; at += 2)
      if (wasmCodec.isAscii(HEADS_AT + places[at]!, HEADS_AT + places[at + 1]!) === 0) places[at] = -1
    this.#text = bytes.toString('latin1')
  }
}
