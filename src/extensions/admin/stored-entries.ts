import type { CursorOptions } from '../../common/backend/cursor.js'
import type { ReadableLog } from '../../common/backend/log.js'
import type { Entry } from '../../common/types/entries.js'
import type { Chunk } from '../../common/types/reading.js'

const CHUNK_BYTES = 1 << 18

type ReadOptions = Omit<CursorOptions<unknown>, 'live'>

/** Reads undecoded entries, bypassing the application's schema and upcasting. */
export async function* storedChunks(log: ReadableLog<unknown>, options: ReadOptions): AsyncGenerator<Chunk<Buffer>> {
  const cursor = log.cursor({ ...options, live: false, raw: true, chunkMaxBytes: CHUNK_BYTES })
  try {
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) yield chunk as Chunk<Buffer>
  } finally {
    cursor.close()
  }
}

/** The first entry that such a read finds, if there is one. */
export async function firstStored(log: ReadableLog<unknown>, options: ReadOptions): Promise<Entry<Buffer> | undefined> {
  for await (const [entry] of storedChunks(log, { chunkMaxEntries: 1, ...options }))
    if (entry !== undefined) return entry
  return undefined
}
