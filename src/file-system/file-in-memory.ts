import type { File } from './types.js'

/** Stands in for the file at `path`, opened with mode `'read'`. */
export function fileInMemory(path: string, content: Buffer, sync: File['sync']): File {
  const readSync: File['readSync'] = (buffer, offset, length, position) =>
    position < content.length ? content.copy(buffer, offset, position, position + length) : 0
  const refuse = () => Promise.reject(new Error(`${path} is open read-only`))
  return {
    path,
    read: async (...request) => readSync(...request),
    readSync,
    size: async () => content.length,
    sizeSync: () => content.length,
    write: refuse,
    truncate: refuse,
    sync,
    close: async () => {},
    closeSync() {},
  }
}
