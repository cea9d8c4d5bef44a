import { mix } from './hashed-key.js'

export const FILTER_BLOCK_BYTES = 8
/** A filter block has 64 bits, which gives 16 bits per key. */
const KEYS_PER_FILTER_BLOCK = 4
/**
 * A table gets one block per key up to this size. Small segments come in large numbers, a new key asks every filter,
 * and each false positive costs a read.
 */
const SMALL_FILTER_BLOCKS = 1024

export function filterBlocksFor(keyCount: number): number {
  return Math.max(Math.floor(keyCount / KEYS_PER_FILTER_BLOCK), Math.min(keyCount, SMALL_FILTER_BLOCKS)) + 1
}

/** A blocked Bloom filter (Putze et al., 2007) of key hashes. A key sets three bits in each word of one block. */
export class BloomFilter {
  readonly blocks: number
  readonly #words: Int32Array

  /** It takes the rest of `buffer` from `offset` on. */
  constructor(buffer: ArrayBuffer, offset: number) {
    this.#words = new Int32Array(buffer, offset)
    this.blocks = this.#words.byteLength / FILTER_BLOCK_BYTES
  }

  add(hash: number): void {
    const word = 2 * ((hash >>> 1) % this.blocks)
    const bits = mix(hash)
    this.#words[word]! |= threeBits(bits)
    this.#words[word + 1]! |= threeBits(bits >>> 15)
  }

  lacks(hash: number): boolean {
    const word = 2 * ((hash >>> 1) % this.blocks)
    const bits = mix(hash)
    return ((threeBits(bits) & ~this.#words[word]!) | (threeBits(bits >>> 15) & ~this.#words[word + 1]!)) !== 0
  }
}

function threeBits(hash: number): number {
  return (1 << hash) | (1 << (hash >>> 5)) | (1 << (hash >>> 10))
}
