import * as threads from 'node:worker_threads'
import type { Entry } from '../../core/types.js'

/** Copies bytes into an unpooled buffer of exactly their size, which can be transferred to another thread. */
export function ownCopy(data: Uint8Array): Buffer {
  const own = Buffer.allocUnsafeSlow(data.length)
  own.set(data)
  return own
}

/** Replaces the payload, a view of shared or reused memory, with a copy. */
export function withOwnData(entry: Entry<Buffer>): Entry<Buffer> {
  entry.data = ownCopy(entry.data)
  return entry
}

/** Prevents a transfer to another thread from detaching memory that other entries share, if the runtime supports it. */
export function markUntransferable(bytes: Uint8Array): void {
  threads.markAsUntransferable?.(bytes.buffer)
}
