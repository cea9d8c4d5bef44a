import { builtin } from '../../util/builtins.js'

/** Copies bytes into an unpooled buffer of exactly their size, which can be transferred to another thread. */
export function ownCopy(data: Uint8Array): Buffer {
  // Zero-filling a small buffer costs less than turning zero-filling off.
  const own = data.length <= 1024 ? Buffer.alloc(data.length) : Buffer.allocUnsafeSlow(data.length)
  own.set(data)
  return own
}

/** Replaces payloads that are views of a cache, so that no reader sees the changes of another. The pool makes small ones cheap. */
export function unsharePayloads<E extends { data: Buffer }>(entries: E[]): E[] {
  for (const entry of entries) {
    const own = Buffer.allocUnsafe(entry.data.length)
    own.set(entry.data)
    entry.data = own
  }
  return entries
}

/** Removes the stored bytes from an entry before it is decoded. `upcast` sees the entry, and their memory may be reused. */
export function takeData(entry: { data: Buffer | undefined }): Buffer {
  const { data } = entry
  entry.data = undefined
  return data!
}

/** Prevents a transfer to another thread from detaching memory that other entries share, if the runtime supports it. */
export function markUntransferable(bytes: Uint8Array): void {
  builtin('worker_threads').markAsUntransferable?.(bytes.buffer)
}
