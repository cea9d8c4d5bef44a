/*
 * An application appends a replacement, and then truncates or erases what that replaces. A restore by index or a salvage
 * can apply the removal but end before the replacement, and then lacks both.
 *
 * The archive does not record what replaces an entry. But every restorable point has the replacements for its own
 * removals (see backlog.ts). So a removal is harmless if a point that ends within the restored log had applied it.
 */
import { originIndex } from '../../../common/position.js'
import { type Archive, type EntryRange, hasEntries } from '../archive/archive.js'
import { isRestorable, type RestorePoint } from '../archive/object.js'
import { commonHistory, type Plan } from '../archive/plan.js'

interface Removals {
  mayLackEntries: boolean
  /** The entries before the start of a restore by index, if truncateBefore() has run after that index. */
  truncated: EntryRange | undefined
}

export const NO_REMOVALS: Removals = { mayLackEntries: false, truncated: undefined }

/** What the log may have removed after it had grown beyond the end of `plan`. */
export async function removedSince(
  archive: Archive,
  plan: Plan,
  { isByIndex }: { isByIndex: boolean },
): Promise<Removals> {
  const { point, firstIndex, lastIndex } = plan
  const origin = originIndex(point.epochs)
  const extents = plan.segments.flatMap(segment => segment.extents)
  const withStubs = extents.filter(extent => extent.stubsBefore !== undefined && extent.firstIndex <= lastIndex)
  if (firstIndex <= origin && withStubs.length === 0) return NO_REMOVALS

  const before = await lastPointWithin(archive, plan)
  const deleted = { firstIndex: before?.firstIndex ?? origin, lastIndex: firstIndex - 1 }
  const hasNewStubs = withStubs.some(({ sequence }) => sequence > (before?.sequence ?? 0))
  const mayHaveLostReplacements = plan.missing.length > 0
  const wasTruncated = isByIndex && (point.endAtTruncation ?? 0) > lastIndex
  return {
    mayLackEntries: hasEntries(deleted) || hasNewStubs || mayHaveLostReplacements,
    truncated: wasTruncated && hasEntries(deleted) ? deleted : undefined,
  }
}

/** The newest restorable point of the plan's history that ends at or before the plan does. */
async function lastPointWithin(archive: Archive, { point, lastIndex }: Plan): Promise<RestorePoint | undefined> {
  // Planning has cached the points from `first` on, so skipping the later ones costs no requests.
  const first = lastIndex < point.firstIndex ? archive.firstSequence : Math.min(point.base, point.sequence)
  const cached = await archive.restorablePoints(first, point.sequence)
  const start = cached.findLast(other => other.sequence <= point.sequence && other.lastIndex <= lastIndex)

  // The log can have grown again since a truncateAfter(). The points of the removed history have other start indexes.
  const isWithin = (other: RestorePoint) =>
    isRestorable(other) &&
    other.end.lastIndex <= Math.min(lastIndex, commonHistory(other, point.epochs)?.lastIndex ?? -1)
  return archive.findPoint(start?.sequence ?? first, 'backward', isWithin)
}
