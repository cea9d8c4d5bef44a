import { decodeData } from '../../codec/encodings/encoding.js'
import type { Encoding, Entry } from '../../core/types.js'
import { keptHead } from './kept-head.js'
import type { KeptEntry } from './memory-storage.js'

/** A kept entry as readers get it, decoded, with memory of its own. */
export function readBack<T>(kept: KeptEntry, encoding: Encoding<never, T>): Entry<T> {
  const head = keptHead(kept)
  // Not from the pool that small Buffers share: the reader may transfer it.
  const own = Buffer.allocUnsafeSlow(kept.bytes.length)
  own.set(kept.bytes)
  return { ...head, data: decodeData<T>(encoding, own, kept.index, head) }
}
