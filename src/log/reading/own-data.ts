import * as threads from 'node:worker_threads'
import type { Entry } from '../../core/types.js'

/** A copy in memory of its own, exactly as long as the data and not of Buffer's pool: it can be transferred to another thread. */
export function ownCopy(data: Uint8Array): Buffer {
  const own = Buffer.allocUnsafeSlow(data.length)
  own.set(data)
  return own
}

/** The entry, no longer with a view of memory that will be used again or is shared. */
export function withOwnData(entry: Entry<Buffer>): Entry<Buffer> {
  entry.data = ownCopy(entry.data)
  return entry
}

/** Many entries, of many readers, are views of these bytes: where the runtime can, it refuses to transfer them to another thread. */
export function keepInThread(bytes: Uint8Array): void {
  threads.markAsUntransferable?.(bytes.buffer)
}
