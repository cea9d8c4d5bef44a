import type { Entry } from '../../core/types/entries.js'
import { EntryRef } from '../binary/entry-ref.js'
import type { Window } from '../bytes/memory.js'
import { HEADS_AT, wasmCodec } from '../bytes/wasm.js'

/** Bytes decoded at once. Bounds the memory that one retained substring pins, and fits the scratch buffer. */
const RUN_BYTES = 16 << 10

/** Decodes the ASCII data of adjacent entries with one `toString` call and returns a substring for each. */
export class TextRun {
  readonly #entries: readonly Entry<Buffer>[]
  #first = 0
  /** Exclusive end of the current run. */
  #end = 0
  #text = ''
  /** Start and end of each entry's text. A start of -1 means that it must be decoded separately. */
  readonly #bounds: number[] = []
  /** For references: `text` is the window from `start`. */
  readonly #inWindow = { window: undefined as Window | undefined, start: 0, text: '' }

  constructor(entries: readonly Entry<Buffer>[]) {
    this.#entries = entries
  }

  /** Text of entry `i`, or undefined if it must be decoded separately. Call it before modifying the entry. */
  at(i: number): string | undefined {
    const entry = this.#entries[i]!
    if (entry instanceof EntryRef) return this.#textOf(entry)
    if (i < this.#first || i >= this.#end) this.#begin(i)
    const at = (i - this.#first) * 2
    const from = this.#bounds[at]!
    return from < 0 ? undefined : this.#text.slice(from, this.#bounds[at + 1])
  }

  #textOf(ref: EntryRef): string | undefined {
    const { window, dataAt, dataEnd } = ref
    if (dataEnd - dataAt > RUN_BYTES || !ref.isAscii()) return undefined
    const run = this.#inWindow
    if (window !== run.window || dataAt < run.start || dataEnd > run.start + run.text.length) {
      const last = this.#entries.at(-1)
      const end = last instanceof EntryRef && last.window === window ? last.dataEnd : window.length
      run.window = window
      run.start = dataAt
      run.text = window.bytes.toString('latin1', dataAt, Math.min(end, dataAt + RUN_BYTES))
    }
    return run.text.slice(dataAt - run.start, dataEnd - run.start)
  }

  /** Checks the entire run now, because user code may overwrite the scratch buffer between entries. */
  #begin(first: number): void {
    const entries = this.#entries
    const bounds = this.#bounds
    const { buffer, byteOffset: start, length } = entries[first]!.data
    let end = start + length
    bounds.length = 0
    bounds.push(0, length)
    let i = first + 1
    for (; i < entries.length && !(entries[i] instanceof EntryRef); i++) {
      const { data } = entries[i]!
      const from = data.byteOffset
      const to = from + data.length
      if (data.buffer !== buffer || from < end || to - start > RUN_BYTES) break
      bounds.push(from - start, to - start)
      end = to
    }
    this.#first = first
    this.#end = i
    if (wasmCodec === undefined || i - first < 2) {
      bounds.fill(-1)
      return
    }
    const bytes = Buffer.from(buffer as ArrayBuffer, start, end - start)
    wasmCodec.scratch.set(bytes)
    for (let at = 0; at < bounds.length; at += 2)
      if (wasmCodec.isAscii(HEADS_AT + bounds[at]!, HEADS_AT + bounds[at + 1]!) === 0) bounds[at] = -1
    this.#text = bytes.toString('latin1')
  }
}
