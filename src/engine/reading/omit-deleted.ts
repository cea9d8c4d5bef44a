import type { ReadableLog } from '../../common/backend/log.js'
import { findDeletion, hides } from '../../common/deletions.js'
import { markErased } from '../../common/erased.js'
import type { Deletion } from '../../common/keys.js'
import type { Entry } from '../../common/types/entries.js'

const MAX_CACHED_KEYS = 65_536

/** Turns deleted entries into stubs, in place. Call it with the entries of a copy, in log order. */
export type OmitDeleted = (entries: readonly Entry<unknown>[]) => Promise<void>

/** Only the deletions up to `lastIndex` apply, because the copy will not contain the others. */
export function omitDeleted(log: Pick<ReadableLog<unknown>, 'keyIndex'>, lastIndex: number): OmitDeleted {
  const { keyIndex } = log
  const deletions = new Map<string, Deletion | undefined>()
  const omit = (entry: Entry<unknown>) => {
    const { key, index, version } = entry
    if (key === undefined) return
    if (!deletions.has(key)) deletions.set(key, findDeletion(keyIndex, key, { firstIndex: index, lastIndex }))
    const deletion = deletions.get(key)
    // A deletion can hide itself, but is erased only once a later one supersedes it.
    if (!hides(deletion, index, version!) || deletion!.index === index) return
    markErased(entry).data = Buffer.alloc(0)
    entry.headers = undefined
    if (entry.firstVersion === undefined) entry.key = entry.version = undefined
  }
  return async entries => {
    if (deletions.size > MAX_CACHED_KEYS) deletions.clear()
    if (entries.some(({ key }) => key !== undefined)) await keyIndex.query(() => entries.forEach(omit))
  }
}
