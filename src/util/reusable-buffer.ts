/** A buffer that grows on demand and is reused, which spares a busy writer most large allocations. */
export class ReusableBuffer {
  #bytes = Buffer.alloc(0)

  /** Returns the first `length` bytes. Earlier content is preserved. */
  resize(length: number): Buffer {
    if (length > this.#bytes.length) {
      const larger = Buffer.allocUnsafeSlow(Math.max(length, this.#bytes.length * 2))
      this.#bytes.copy(larger)
      this.#bytes = larger
    }
    return this.#bytes.subarray(0, length)
  }
}
