import type { File } from '../common/backend/file-system.js'

interface Content {
  size: number
  /** Fills `target` with the bytes from `position` on. They are all within `size`. */
  fill(target: Uint8Array, position: number): void
  sync: File['sync']
}

/** Stands in for the file at `path`, opened with mode `'read'`. */
export function standInFile(path: string, { size, fill, sync }: Content): File {
  const readSync: File['readSync'] = (buffer, offset, length, position) => {
    const count = Math.max(0, Math.min(length, size - position))
    fill(buffer.subarray(offset, offset + count), position)
    return count
  }
  const refuse = () => Promise.reject(new Error(`${path} is open read-only`))
  return {
    path,
    read: async (...request) => readSync(...request),
    readSync,
    size: async () => size,
    sizeSync: () => size,
    write: refuse,
    truncate: refuse,
    sync,
    close: async () => {},
    closeSync() {},
  }
}
