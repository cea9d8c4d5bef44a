import { MAX_KEY_BYTES } from '../../common/keys.js'
import { storedKey } from '../record/stored-key.js'

/** A reusable buffer for a key in its stored form (length, UTF-8) and its hash. */
export class HashedKey {
  readonly bytes = Buffer.alloc(1 + MAX_KEY_BYTES)
  hash = 0
  readonly #seed: number
  #key: string | undefined

  /**
   * The seed is the first four bytes of a random id, in hex. A client that knew it could choose colliding keys. The
   * checksum of any entry reveals the CRC of a log's 16-byte id, but that says nothing about four of those bytes.
   * A change of the seed or the hash needs another MAGIC, because a stored table would miss its keys.
   */
  constructor(secretId: string) {
    this.#seed = Buffer.from(secretId, 'hex').readInt32LE()
  }

  /** One append asks several tables for the same key. */
  set(key: string): this {
    if (key !== this.#key) this.setStored(storedKey(key), 0).#key = key
    return this
  }

  setStored(stored: Uint8Array, at: number): this {
    const { bytes } = this
    this.#key = undefined
    const length = stored[at]!
    let hash = this.#seed
    for (let i = 0; i <= length; i++) {
      bytes[i] = stored[at + i]!
      hash = mix(hash ^ bytes[i]!)
    }
    this.hash = hash
    return this
  }

  isAt(stored: Uint8Array, at: number): boolean {
    const { bytes } = this
    if (stored[at] !== bytes[0]) return false
    // Backward, because keys tend to share a prefix.
    for (let i = bytes[0]!; i > 0; i--) if (stored[at + i] !== bytes[i]) return false
    return true
  }
}

/** Orders stored keys by their length and then by their bytes, so that numbers ascend without padding. */
export function isHigherKey(a: Uint8Array, aAt: number, b: Uint8Array, bAt: number): boolean {
  const length = a[aAt]!
  for (let i = 0; i <= length; i++) if (a[aAt + i] !== b[bAt + i]) return a[aAt + i]! > b[bAt + i]!
  return false
}

/** The finalizer of MurmurHash3. */
export function mix(value: number): number {
  let hash = Math.imul(value ^ (value >>> 16), 0x85ebca6b)
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35)
  return hash ^ (hash >>> 16)
}

export function keyAt(bytes: Buffer, at: number): string {
  return bytes.toString('utf8', at + 1, at + 1 + bytes[at]!)
}

export function hasPrefix(bytes: Buffer, at: number, prefix: Uint8Array | undefined): boolean {
  if (prefix === undefined) return true
  for (let i = 0; i < prefix.length; i++) if (bytes[at + 1 + i] !== prefix[i]) return false
  return bytes[at]! >= prefix.length
}
