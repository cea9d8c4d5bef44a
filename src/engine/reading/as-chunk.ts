import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'

/**
 * Turns an array into a chunk in place. The indexes give the range that was scanned, including filtered-out entries.
 */
export function asChunk<T>(entries: Entry<T>[], firstIndex: number, lastIndex: number): Chunk<T> {
  const chunk = entries as Entry<T>[] & { firstIndex: number; lastIndex: number }
  chunk.firstIndex = firstIndex
  chunk.lastIndex = lastIndex
  return chunk
}
