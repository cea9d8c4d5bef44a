import { deserialize, serialize } from 'node:v8'
import type { Encoding } from '../../core/types.js'

/**
 * Takes and gives whatever the structured clone algorithm can: Map, Set, Date, BigInt, RegExp, typed arrays, circles, undefined. Stored in
 * V8's own format (`v8.serialize`), which later versions of Node.js read, and no other language does. Functions and what has no clone are
 * WAL_INVALID_ENTRY; instances of classes come back as plain objects.
 */
export function structured<T = unknown>(): Encoding<T> {
  return { name: 'structured', encode: data => serialize(data), decode: stored => deserialize(ownBytes(stored)) as T }
}

/** What V8 writes in front of a typed array. */
const VIEW_TAG = 0x5c

/** V8 reads a typed array as a view of the bytes, which other readers are given too: where there may be one, it gets a copy of them. */
function ownBytes(stored: Buffer): Uint8Array {
  return stored.includes(VIEW_TAG) ? new Uint8Array(stored) : stored
}
