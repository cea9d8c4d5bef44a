import { allocateMemory, type Memory, type Window } from '../../codec/bytes/memory.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { sizes } from '../../core/tuning.js'
import type { WindowRequest } from '../../segments/reading/window.js'

type MutableWindow = { -readonly [K in keyof Window]: Window[K] }

/** Memory for one entry at a time, reused from get to get: typed arrays cost more to make than an entry to read. */
export class Scratch {
  readonly #memory: Memory
  readonly #window: MutableWindow

  constructor(memory: Memory = allocateMemory(sizes.scratchBytes)) {
    this.#memory = memory
    this.#window = { ...memory, start: 0, length: 0 }
  }

  /** A window to read the bytes into; valid until the next call. */
  open({ offset, length }: WindowRequest): MutableWindow {
    if (length > this.#memory.bytes.length) return { ...allocateMemory(length), start: offset, length }
    this.#window.start = offset
    this.#window.length = length
    return this.#window
  }
}

/** For blocking gets: nothing else runs between its opening and its last use, so one is enough, and the kernel's stage will do. */
export const syncScratch = new Scratch(wasmCodec?.stage)
