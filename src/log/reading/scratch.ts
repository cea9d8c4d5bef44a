import { allocateMemory, type Memory, type Window } from '../../codec/bytes/memory.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { sizes } from '../../core/tuning.js'
import type { WindowRequest } from '../../segments/reading/window.js'

type MutableWindow = { -readonly [K in keyof Window]: Window[K] }

/** A reusable read buffer. Allocating typed arrays costs more than reading an entry. */
export class Scratch {
  readonly #memory: Memory
  readonly #window: MutableWindow

  constructor(memory: Memory = allocateMemory(sizes.scratchBytes)) {
    this.#memory = memory
    this.#window = { ...memory, start: 0, length: 0 }
  }

  /** Returns a window to read into, valid until the next call. */
  open({ offset, length }: WindowRequest): MutableWindow {
    if (length > this.#memory.bytes.length) return { ...allocateMemory(length), start: offset, length }
    this.#window.start = offset
    this.#window.length = length
    return this.#window
  }
}

/** Synchronous reads cannot overlap, so they share one buffer. WebAssembly memory saves a copy for the checksum. */
export const syncScratch = new Scratch(wasmCodec?.stage)
