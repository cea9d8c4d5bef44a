import type { CursorOptions } from '../../core/backend.js'
import type { Entry } from '../../core/types.js'
import { IndexedCursor, type IndexedLog, type LoadedEntries } from '../../log/reading/indexed-cursor.js'
import { startOf } from '../../log/reading/seek.js'

/** What a cursor needs of the log in memory that it reads. */
export interface MemorySource<T> extends IndexedLog<T> {
  readonly lastIndex: number
  /** The entries from one index to another, both inclusive, that `filterMetadata` lets through; the others are not decoded. */
  read(from: number, to: number, filterMetadata?: CursorOptions<T>['filterMetadata']): Entry<T>[]
  /** Bytes of the entry's data. */
  sizeOf(index: number): number
  /** Whether it is the last of the batch it was written in. */
  endsBatch(index: number): boolean
}

export type MemoryCursor<T> = IndexedCursor<T>

/** A cursor over the entries of a log in memory. */
export function memoryCursor<T>(log: MemorySource<T>, options: CursorOptions<T>): MemoryCursor<T> {
  const all: LoadedEntries<T> = {
    get firstIndex() {
      return log.firstIndex
    },
    get lastIndex() {
      return log.committedIndex
    },
    bytesOf: index => log.sizeOf(index),
    endsBatch: index => log.endsBatch(index),
    read: index => log.read(index, index, options.filterMetadata)[0],
  }
  const source = {
    load: () => all,
    invalidate: () => {},
    outlivesLog: true,
    chunkMaxEntries: 256,
    chunkMaxBytes: 1 << 16,
  }
  return new IndexedCursor(log, source, startOf(options.from ?? 'start', log), options)
}
