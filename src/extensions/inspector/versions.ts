import { findDeletion, findVersion, hides, isDeletion } from '../../common/deletions.js'
import { reasonOf } from '../../common/errors.js'
import { internalsOf } from '../../common/internals.js'
import { findLatest } from '../../common/keys.js'
import type { WalBase } from '../../common/types/log.js'
import { firstStored } from '../admin/stored-entries.js'

/** What the later entries of its key have done to an entry. */
export interface Standing {
  index: number
  /** Set if no later entry has its key. */
  isLatest?: true
  replacedBy?: number | undefined
  isDeleted?: boolean
  /** Why that is unknown. */
  error?: string
}

/** One damaged entry must not hide the answer for the others. */
export async function readStandings(reader: WalBase<unknown>, indexes: readonly number[]): Promise<Standing[]> {
  const standings: Standing[] = []
  for (const index of indexes)
    standings.push(await standingOf(reader, index).catch(cause => ({ index, error: reasonOf(cause) })))
  return standings
}

/** A correction replaces the previous version of its key, so only the next one needs to be read. */
async function standingOf(reader: WalBase<unknown>, index: number): Promise<Standing> {
  const { log } = internalsOf(reader)!
  const entry = await firstStored(log, { from: index, to: index })
  if (entry?.key === undefined) return { index }
  const { keyIndex, committedIndex: lastIndex } = log
  const later = { firstIndex: index + 1, lastIndex }
  const next = await keyIndex.query(() => findVersion(keyIndex, entry.key!, later, 0))
  if (next === undefined) return { index, isLatest: true }
  const deletion = await keyIndex.query(() => findDeletion(keyIndex, entry.key!, later))
  const successor = await firstStored(log, { from: next, to: next })
  const isDeleted = !isDeletion(entry) && hides(deletion, index, entry.version!)
  return { index, replacedBy: successor?.replacesIndex === index ? next : undefined, isDeleted }
}

/** The live versions of a key, and whether an earlier one is still stored. The newest of those is the last to be erased. */
export async function keyVersions(reader: WalBase<unknown>, key: string) {
  const { first, last } = await reader.versions(key)
  const { log } = internalsOf(reader)!
  const { keyIndex, firstIndex, committedIndex: lastIndex } = log
  const { index } = await keyIndex.query(() => {
    const oldestShown = findVersion(keyIndex, key, { firstIndex, lastIndex }, Math.min(first, last)) ?? firstIndex
    return findLatest(keyIndex, key, { firstIndex, lastIndex: oldestShown - 1 })
  })
  return {
    key,
    first,
    last,
    hasEarlier: index > 0 && (await firstStored(log, { from: index, to: index })) !== undefined,
  }
}
