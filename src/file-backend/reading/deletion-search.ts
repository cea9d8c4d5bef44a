import type { KeyTable } from '../../codec/keys/key-table.js'
import type { IndexBounds, KeyIndex } from '../../common/keys.js'
import type { Segment } from '../../segments/model/segment.js'
import { monotonic, nextTurn } from '../../util/timers.js'
import { DeletedEntries } from './deleted-entries.js'

/** How long `forEachDeletedKey` runs before it yields to the event loop. A lookup's cost grows with the segments. */
const SLICE_MS = 5

/** Some of the keys of one segment's table. */
export interface KeyPage {
  readonly keys: string[]
  readonly table: KeyTable
  readonly segment: Segment
}

/** What the searches in this file need from `FileKeyIndex`, which documents these methods. */
export interface SearchableKeyIndex extends KeyIndex {
  pages<R>(range: IndexBounds, part: 'entries' | 'deletions', read: (page: KeyPage) => R): AsyncGenerator<R, void>
}

/**
 * For each key with a deletion in `range`, finds the entries that are hidden as of index `asOf`. That includes a
 * deletion only if a later one supersedes it. The result is invalid if a tail truncation overlaps with the call.
 */
export async function findDeletedEntries(
  { keyIndex, log }: { keyIndex: SearchableKeyIndex; log: { readonly firstIndex: number } },
  range: IndexBounds,
  asOf = range.lastIndex,
): Promise<DeletedEntries> {
  const deleted = new DeletedEntries()
  if (range.firstIndex > range.lastIndex) return deleted

  await forEachDeletedKey(keyIndex, { range, isWanted: () => true }, key => {
    const isDeletedInRange = keyIndex.lastDeletion(key, range) !== undefined
    if (isDeletedInRange) deleted.addKey(keyIndex, key, { firstIndex: log.firstIndex, lastIndex: asOf })
  })
  return deleted
}

/**
 * Calls `use` for at least those wanted keys that have a deletion in the range. It runs within `KeyIndex.query()`, which
 * repeats an interrupted call, so it must be idempotent.
 */
export async function forEachDeletedKey(
  keyIndex: SearchableKeyIndex,
  { range, isWanted }: { range: IndexBounds; isWanted: (key: string) => boolean },
  use: (key: string) => void,
): Promise<void> {
  // A key can have deletions in many segments.
  const distinct = new Set<string>()
  for await (const page of keyIndex.pages(range, 'deletions', ({ keys }) => keys.filter(isWanted)))
    for (const key of page) distinct.add(key)

  const keys = [...distinct]
  let done = 0
  const useSome = () => {
    const deadline = monotonic() + SLICE_MS
    do {
      use(keys[done]!)
      done++
    } while (done < keys.length && monotonic() < deadline)
  }
  while (done < keys.length) {
    await keyIndex.query(useSome)
    await nextTurn()
  }
}
