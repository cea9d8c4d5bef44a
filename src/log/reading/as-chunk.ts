import type { Chunk, Entry } from '../../core/types.js'

/** Makes an array of entries a chunk, where it is. `lastIndex`: of the range it covers, which a filter may have left without entries. */
export function asChunk<T>(entries: Entry<T>[], firstIndex: number, lastIndex: number): Chunk<T> {
  const chunk = entries as Entry<T>[] & { firstIndex: number; lastIndex: number }
  chunk.firstIndex = firstIndex
  chunk.lastIndex = lastIndex
  return chunk
}
