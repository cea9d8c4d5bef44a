/* Turns the hint of a checkpoint back into the unfinished entries of each key. See `Hint`. */

import type { ReadableLog } from '../../common/backend/log.js'
import { isErased } from '../../common/erased.js'
import { type Hint, isLostBefore } from '../../common/position.js'
import { minimum } from '../../util/arrays.js'
import type { ReaderFilters } from '../state/reader.js'

/** The unfinished entries of one key, or one entry without a key. */
export interface Unfinished {
  /** The head that the hint lists. */
  readonly head: number
  /** Also undefined if none of the entries is in the log any more. */
  readonly key: string | undefined
  /** Ascending. Entries that were deleted are represented by the two ends of their range. */
  readonly indexes: number[]
}

interface Search {
  readonly log: ReadableLog<unknown>
  readonly filters: ReaderFilters
  readonly mayContinue: () => boolean
}

/**
 * Finds what a hint leaves unfinished, with one scan for all keys. Returns undefined if the key of a head cannot be
 * determined, or once `mayContinue` is false. Fails like the cursor of a consumer.
 */
export async function findUnfinished(hint: Hint, search: Search): Promise<Unfinished[] | undefined> {
  for (;;) {
    const { firstIndex, rewrites } = search.log
    try {
      const removed = await findRemovedHeads(hint, search.log, firstIndex)
      const unfinished = removed && (await scan(hint, removed, firstIndex, search))
      // The scan misses a head that compact() has erased since findRemovedHeads().
      if (unfinished !== undefined || search.log.rewrites === rewrites || !search.mayContinue()) return unfinished
    } catch (error) {
      // A full log with 'drop-oldest' deletes the very entries at which the scan starts.
      if (!isLostBefore(error) || search.log.firstIndex === firstIndex) throw error
    }
  }
}

/** Handles the heads that were deleted or erased. The tail then tells the key, or shows that no entry is left. */
async function findRemovedHeads(
  { heads, tails }: Hint,
  log: ReadableLog<unknown>,
  firstIndex: number,
): Promise<Unfinished[] | undefined> {
  const read = async (index: number) => (await log.getStored([index], 1))[0]!
  // Any file log may have some, even if it was never compacted: a restore brings those of the archive.
  const mayHaveStubs = log.rewrites !== undefined

  const removed: Unfinished[] = []
  for (const [i, head] of heads.entries()) {
    const isDeleted = head < firstIndex
    if (!isDeleted && !(mayHaveStubs && isErased(await read(head)))) continue
    const tail = tails?.[i]
    if (!tail) return undefined

    // A key is erased oldest first, so nothing remains before a tail that is a stub. A stub has no key.
    const key = tail < firstIndex ? undefined : (await read(tail)).key
    const indexes = isDeleted ? [...new Set([head, Math.min(tail, firstIndex - 1)])] : []
    removed.push({ head, key, indexes })
  }
  return removed
}

async function scan(
  { heads, position }: Hint,
  removed: readonly Unfinished[],
  firstIndex: number,
  { log, filters, mayContinue }: Search,
): Promise<Unfinished[] | undefined> {
  const found = new Map<string | number, Unfinished>(removed.map(lane => [lane.key ?? lane.head, lane]))
  const unseen = new Set(heads)
  for (const { head } of removed) unseen.delete(head)

  const from = Math.max(firstIndex, minimum(heads))
  if (from > position.index) return [...found.values()]

  const cursor = log.cursor({ ...filters, from, to: position.index, live: false, raw: true })
  try {
    for (let chunk = await cursor.next(); chunk !== undefined && mayContinue(); chunk = await cursor.next()) {
      for (const { index, key } of chunk) {
        if (unseen.delete(index) && !found.has(key ?? index)) found.set(key ?? index, { head: index, key, indexes: [] })
        const lane = found.get(key ?? index)
        if (lane !== undefined && index >= lane.head) lane.indexes.push(index)
      }
    }
  } finally {
    cursor.close()
  }
  // A head that the scan has not seen is excluded by a filter that has changed.
  return unseen.size === 0 && mayContinue() ? [...found.values()] : undefined
}
