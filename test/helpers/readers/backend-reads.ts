// Readers over a backend, without the public API in between.
import type { Log } from '../../../src/common/backend/log.js'
import type { Cursor, EntryStream, ReadOptions, TailOptions } from '../../../src/common/types/reading.js'
import { iterate } from '../../../src/streams/iterator.js'
import { readable } from '../../../src/streams/readable.js'
import { readableRequest, replayRequest, tailRequest } from '../../../src/streams/reading/read-options.js'

type Read<T> = number | TailOptions<T> | undefined
export const replay = <T>(log: Log<T, never>, options?: number | ReadOptions<T>): Cursor<T> =>
  iterate(log, replayRequest(options))
export const tail = <T>(log: Log<T, never>, options?: Read<T>): Cursor<T> => iterate(log, tailRequest(options))

export function open<T>(log: Log<T, never>, options?: TailOptions<T> & { live?: boolean }): EntryStream<T> {
  return readable(log, readableRequest(options))
}
