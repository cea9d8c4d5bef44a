/*
 * Lookups of deleted key versions that every backend shares.
 *
 * An entry with a `firstVersion` is a deletion. It hides the versions of its key below that number, and may hide itself.
 * It never hides a later entry: a key restarts at version 1 after a head truncation, and a log that was restored from
 * an archive can contain the entries from both before and after that restart.
 */
import { type Deletion, findLatest, type IndexBounds, type KeyIndex } from './keys.js'
import type { EntryMetadata } from './types/entries.js'

/**
 * Whether `deleteKey()` or `deletes: 'key'` has appended this entry, so that its `data` is not an event.
 *
 * **It does not say when to erase a copy.** Erase at every entry with a `firstVersion`, because `compact()` can erase the
 * deletion of a key that was used again. `onDelete` of `readModel()` follows that rule.
 *
 * @example
 * ```ts
 * for await (const entry of wal.replay()) {
 *   if (entry.firstVersion !== undefined) emails.delete(entry.key)
 *   if (!isDeletion(entry)) emails.set(entry.key, entry.data.email)
 * }
 * ```
 */
export function isDeletion(entry: Pick<EntryMetadata, 'version' | 'firstVersion'>): boolean {
  return (entry.firstVersion ?? 0) > (entry.version ?? 0)
}

export function hides(deletion: Deletion | undefined, index: number, version: number): boolean {
  return deletion !== undefined && index <= deletion.index && version < deletion.firstVersion
}

/** The index of the key's oldest entry in the range that has at least this version, since its last restart. */
export function findVersion(keyIndex: KeyIndex, key: string, range: IndexBounds, version: number): number | undefined {
  const { firstIndex, lastIndex } = range
  return keyIndex.page(key, { firstIndex, lastIndex, fromVersion: version, limit: 1 })[0]
}

/** The deletion with the highest `firstVersion` among the entries of a key in the range, since its last restart. */
export function findDeletion(keyIndex: KeyIndex, key: string, range: IndexBounds): Deletion | undefined {
  let highest: Deletion | undefined
  let next = keyIndex.lastDeletion(key, range)
  if (next === undefined || next.index < findVersion(keyIndex, key, range, 1)!) return undefined
  for (let firstIndex = 0; next !== undefined; ) {
    if (next.firstVersion > (highest?.firstVersion ?? 0)) {
      highest = next
      // An entry before the first live one cannot have a higher firstVersion.
      firstIndex = findVersion(keyIndex, key, range, next.firstVersion) ?? next.index
    }
    next = keyIndex.lastDeletion(key, { firstIndex, lastIndex: next.index - 1 })
  }
  return highest
}

/** Whether an entry that a lookup has returned deletes its entire key. */
export function deletesKey(keyIndex: KeyIndex, key: string, { index, version }: { index: number; version: number }) {
  if (index === 0 || !keyIndex.hasSeenDeletions) return false
  return hides(keyIndex.lastDeletion(key, { firstIndex: index, lastIndex: index }), index, version)
}

/** The oldest readable version of a key and its current version. `first` is `last + 1` if none is readable. */
export function findVersions(keyIndex: KeyIndex, key: string, range: IndexBounds): { first: number; last: number } {
  const last = findLatest(keyIndex, key, range).version
  if (last === 0) return { first: 1, last }
  const oldestIndex = findVersion(keyIndex, key, range, 1)!
  const oldest = findLatest(keyIndex, key, { firstIndex: oldestIndex, lastIndex: oldestIndex }).version
  const deletion = findDeletion(keyIndex, key, { firstIndex: oldestIndex, lastIndex: range.lastIndex })
  return { first: Math.max(oldest, deletion?.firstVersion ?? 1), last }
}
