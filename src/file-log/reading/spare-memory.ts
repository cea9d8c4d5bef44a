import { allocateMemory, type Memory } from '../../codec/bytes/memory.js'

/** How much larger than its commit a reused buffer may be. The tail cache does not count the excess. */
const MAX_OVERSIZE = 1.5

/**
 * Keeps the buffers of commits that have left the tail cache, for the next commits.
 *
 * Many tails allocate so much while they read one large commit that its buffer reaches V8's old generation. Without
 * reuse, about 64 MB of dead buffers pile up there before a major GC frees them.
 */
export class SpareMemory {
  /** Oldest first. */
  readonly #spares: Memory[] = []
  #bytes = 0

  /** Returns at least `length` uninitialized bytes. */
  take(length: number): Memory {
    const at = this.#spares.findIndex(({ bytes }) => bytes.length >= length && bytes.length <= length * MAX_OVERSIZE)
    return at === -1 ? allocateMemory(length) : this.#remove(at)
  }

  /** Nothing may read `memory` afterwards. */
  add(memory: Memory): void {
    this.#spares.push(memory)
    this.#bytes += memory.bytes.length
  }

  /** Frees the oldest buffers until at most `maxBytes` remain. */
  trim(maxBytes: number): void {
    while (this.#bytes > Math.max(0, maxBytes)) this.#remove(0)
  }

  #remove(at: number): Memory {
    const memory = this.#spares.splice(at, 1)[0]!
    this.#bytes -= memory.bytes.length
    return memory
  }
}
