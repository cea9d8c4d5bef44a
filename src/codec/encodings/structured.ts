import { deserialize, serialize } from 'node:v8'
import type { Encoding } from '../../core/types.js'

/**
 * Stores any value that structured clone supports: Map, Set, Date, BigInt, RegExp, typed arrays, cycles and undefined.
 * Uses `v8.serialize`, which newer Node.js versions can read but other languages cannot. Class instances are read back
 * as plain objects. Appending a value that cannot be cloned fails with `WAL_INVALID_ENTRY`.
 */
export function structured<T = unknown>(): Encoding<T> {
  return {
    name: 'structured',
    encode: data => serialize(data),
    decode: stored => deserialize(copyIfAliased(stored)) as T,
  }
}

/** Tag that V8 writes before a typed array. */
const VIEW_TAG = 0x5c

/** Deserialized typed arrays are views of the input, which other readers share. Copy input that may contain one. */
function copyIfAliased(stored: Buffer): Uint8Array {
  return stored.includes(VIEW_TAG) ? new Uint8Array(stored) : stored
}
