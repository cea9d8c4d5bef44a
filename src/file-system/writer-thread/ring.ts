import { toBlockEnd } from '../block.js'

/** A ring allocator. Regions are block-aligned and are freed in allocation order. */
export class Ring {
  readonly #bytes: number
  /** Offsets of the allocated regions, oldest first. */
  readonly #starts: number[] = []
  /** End offset of the newest region. */
  #end = 0

  /** `bytes` must be a multiple of the block size. */
  constructor(bytes: number) {
    this.#bytes = bytes
  }

  /**
   * Returns the offset of a new region, or undefined if there is no room yet. `length` must not exceed the capacity.
   */
  allocate(length: number): number | undefined {
    const size = toBlockEnd(Math.max(1, length))
    const start = this.#findSpace(size)
    if (start === undefined) return undefined
    this.#starts.push(start)
    this.#end = start + size
    return start
  }

  /** Frees the oldest region. */
  free(): void {
    this.#starts.shift()
  }

  #findSpace(size: number): number | undefined {
    const oldest = this.#starts[0]
    // Usually only one region is in use. Restarting at 0 keeps reusing the same pages.
    if (oldest === undefined) return 0
    const isWrapped = this.#end <= oldest
    if (isWrapped) return this.#end + size <= oldest ? this.#end : undefined
    if (this.#end + size <= this.#bytes) return this.#end
    return size <= oldest ? 0 : undefined
  }
}
