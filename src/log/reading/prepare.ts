import type { Decoder } from '../../codec/encodings/encoding.js'
import { TextRun } from '../../codec/encodings/text-run.js'
import type { CursorOptions } from '../../core/backend.js'
import { metadataOf } from '../../core/entry.js'
import type { Entry } from '../../core/types.js'
import { ownCopy } from './own-data.js'

/**
 * Filters and decodes a chunk. If a filter or the decoder throws, the chunk ends before that entry, so the preceding
 * entries are delivered and the next read reports the error. `lastIndex` is the last entry processed.
 */
export function prepare<T>(
  stored: Entry<Buffer>[],
  { filter, filterMetadata, copy }: Pick<CursorOptions<T>, 'filter' | 'filterMetadata' | 'copy'>,
  decode: Decoder<T> | undefined,
): { entries: Entry<T>[]; lastIndex: number } {
  const isFiltered = filter !== undefined || filterMetadata !== undefined
  const all = stored as unknown as Entry<T>[]
  const kept = isFiltered ? [] : all
  // Bulk text decoding shares memory between entries, and is wasted on entries that `filterMetadata` skips.
  const texts = decode?.fromText === undefined || copy || filterMetadata ? undefined : new TextRun(stored)
  let done = 0
  try {
    for (const item of stored) {
      if (filterMetadata === undefined || filterMetadata(metadataOf(item))) {
        if (copy) item.data = ownCopy(item.data)
        const entry = item as unknown as Entry<T>
        const text = texts?.at(done)
        if (text !== undefined) entry.data = decode!.fromText!(text, item.index, item)
        else if (decode !== undefined) entry.data = decode(item.data, item.index, item)
        if (isFiltered && (filter === undefined || filter(entry))) kept.push(entry)
      }
      done++
    }
  } catch (error) {
    if (done === 0) throw error
    if (!isFiltered) all.length = done
  }
  return { entries: kept, lastIndex: stored[0]!.index + done - 1 }
}
