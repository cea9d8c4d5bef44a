import { allocateMemory } from '../../codec/bytes/memory.js'
import { HeaderCache, HeaderCacheEncoder } from '../../codec/metadata/header-cache.js'
import type { Manifest } from '../../codec/metadata/manifest.js'
import { readFully } from '../../file-system/transfer.js'
import type { FileSystem } from '../../file-system/types.js'
import { withClosing } from '../../util/promises.js'
import { nextTurn } from '../../util/timers.js'
import { HEADER_CACHE_NAME, NEW_HEADER_CACHE_NAME } from '../model/name.js'
import type { Segment } from '../model/segment.js'
import { writeCache } from './cache-file.js'

/** Cached headers to process before yielding to the event loop. */
export const ITEMS_PER_TURN = 1024

/** Writes the headers of all sealed segments to one file, so that opening the log need not read each segment. */
export async function writeHeaderCache(
  fs: FileSystem,
  directory: string,
  logId: string,
  sealed: readonly Segment[],
): Promise<void> {
  const encoder = new HeaderCacheEncoder(sealed.length)
  for (const [i, segment] of sealed.entries()) {
    if (i > 0 && i % ITEMS_PER_TURN === 0) await nextTurn()
    encoder.add(segment)
  }
  const names = { path: `${directory}/${HEADER_CACHE_NAME}`, temporary: `${directory}/${NEW_HEADER_CACHE_NAME}` }
  await writeCache(fs, names, encoder.end(logId))
}

/** Resolves to undefined if the cache is corrupt or belongs to another log. I/O errors are thrown. */
export async function readHeaderCache(
  fs: FileSystem,
  directory: string,
  { logId, format }: Manifest,
): Promise<HeaderCache | undefined> {
  return withClosing(await fs.open(`${directory}/${HEADER_CACHE_NAME}`, 'read'), async file => {
    const memory = allocateMemory(file.initialSize ?? (await file.size()))
    const read = await readFully(file, memory.bytes, memory.bytes.length, 0)
    return read === memory.bytes.length ? HeaderCache.open(memory, logId, format) : undefined
  })
}
