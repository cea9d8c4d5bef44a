import { MAX_KEY_BYTES } from '../../common/keys.js'

const bytes = /* @__PURE__ */ Buffer.alloc(1 + MAX_KEY_BYTES)
let lastKey = ''

/**
 * A key as entries and key tables store it: its length in one byte, and its UTF-8. The result is valid until the next call
 * with another key, so the steps of one append encode it once. For ASCII, a loop is faster than a call into Node.js.
 */
export function storedKey(key: string): Uint8Array {
  if (key === lastKey) return bytes
  let codes = 0
  for (let i = 0; i < key.length; i++) {
    const code = key.charCodeAt(i)
    codes |= code
    bytes[i + 1] = code
  }
  bytes[0] = codes < 0x80 && key.length <= MAX_KEY_BYTES ? key.length : bytes.write(key, 1)
  lastKey = key
  return bytes
}

/** Copies a stored key and returns its end in `target`. For a few bytes, a loop is faster than Buffer.copy(). */
export function copyKey(source: Uint8Array, from: number, target: Uint8Array, to: number): number {
  const size = 1 + source[from]!
  for (let i = 0; i < size; i++) target[to + i] = source[from + i]!
  return to + size
}
