import type { CursorOptions } from '../../common/backend/cursor.js'
import { internalsOf } from '../../common/internals.js'
import type { WalBase } from '../../common/types/log.js'
import type { Chunk } from '../../common/types/reading.js'

const CHUNK_BYTES = 1 << 18

/** Reads undecoded entries, bypassing the application's schema and upcasting. */
export async function* storedChunks(
  reader: WalBase<unknown>,
  options: Omit<CursorOptions<unknown>, 'live'>,
): AsyncGenerator<Chunk<Buffer>> {
  const cursor = internalsOf(reader)!.log.cursor({ ...options, live: false, raw: true, chunkMaxBytes: CHUNK_BYTES })
  try {
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next()) yield chunk as Chunk<Buffer>
  } finally {
    cursor.close()
  }
}

/** The timestamp of the first remaining entry after `index`, if there is one. */
export async function timestampAfter(reader: WalBase<unknown>, index: number): Promise<number | undefined> {
  const from = Math.max(index + 1, reader.firstIndex)
  for await (const [entry] of storedChunks(reader, { from, chunkMaxEntries: 1, skipGaps: true }))
    if (entry !== undefined) return entry.timestamp
  return undefined
}
