import type { Decoder } from '../../codec/encodings/encoding.js'
import { TextRun } from '../../codec/encodings/text-run.js'
import type { CursorOptions } from '../../core/backend.js'
import { metadataOf } from '../../core/entry.js'
import type { Entry } from '../../core/types.js'
import { ownCopy } from './own-data.js'

/**
 * Filters and decodes the entries of a chunk. One that fails ends the chunk before it, so that it fails the next read and no other
 * entry is missed. `lastIndex`: of the range that was looked at.
 */
export function prepare<T>(
  stored: Entry<Buffer>[],
  { filter, filterMetadata, copy }: Pick<CursorOptions<T>, 'filter' | 'filterMetadata' | 'copy'>,
  decode: Decoder<T> | undefined,
): { entries: Entry<T>[]; lastIndex: number } {
  const isFiltered = filter !== undefined || filterMetadata !== undefined
  const all = stored as unknown as Entry<T>[]
  const kept = isFiltered ? [] : all
  // Of what is copied each has memory of its own; of what is filtered by its head, little is decoded.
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
