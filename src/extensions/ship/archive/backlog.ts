/*
 * Backlogs
 *
 * An application appends a snapshot or a deletion, and then truncates or erases what that replaces. The replacement can
 * be anywhere in a backlog, so the log's new start with only a part of the backlog could lack both.
 *
 * Invariant: only a complete point applies a head truncation or an erasure. A partial point only adds entries to the
 * restorable point before it. If the machine is lost after any object, the newest point is one of these:
 *
 * - Complete. It has a whole durable state of the log, and no stub of an erasure that began after that state.
 * - Partial. It keeps the first index of the shipped state, and has only stubs of erasures that this state had applied.
 * - For salvage, because the archive lacks the bytes for a partial point. Its entries do not count as shipped. A restore
 *   takes the last point of the other two kinds, and reports the rest as lost.
 *
 * The manifest counts an erasure after its deletions are visible, and before its first stub is written. So a state with
 * the count that was read after some bytes has the deletions for all of their stubs.
 */
import { survivingIndex } from '../../../common/position.js'
import type { DurableState } from '../../../segments/follower/durable-state.js'
import type { Archive, EntryRange } from './archive.js'
import type { Extent, RestorePoint } from './object.js'
import { commonHistory, groupBySegment } from './plan.js'

/** Tracks how the uploads since the last complete point relate to the shipped state. */
export class Backlog {
  /** The newest restorable point of this generation. Only its entries count as shipped. */
  shippedPoint: RestorePoint | undefined
  /** The log's count of erasures at the last complete upload. It is not stored, so after a restart all stubs are new. */
  #appliedErasures: number | undefined
  #newStubsFrom = Infinity

  /** `unshipped` has the extents that earlier shippers uploaded after the newest restorable point. */
  constructor(shippedPoint: RestorePoint | undefined, unshipped: readonly Extent[]) {
    this.shippedPoint = shippedPoint
    for (const extent of unshipped) if (extent.stubsBefore !== undefined) this.addNewStubs(extent)
  }

  /** The first index that may be a stub of an erasure that no complete point has applied, or Infinity. */
  get newStubsFrom(): number {
    return this.#newStubsFrom
  }

  hasApplied(erasures: number): boolean {
    return erasures === this.#appliedErasures
  }

  addNewStubs({ firstIndex }: Extent): void {
    this.#newStubsFrom = Math.min(this.#newStubsFrom, firstIndex)
  }

  /** Must be called once the archive has a complete point of `state`. */
  complete(state: DurableState): void {
    this.#appliedErasures = erasuresOf(state)
    this.#newStubsFrom = Infinity
  }

  /**
   * Where a partial point of `state` starts, and the oldest upload that it needs beyond the state's own segments. Undefined
   * if only a point for salvage is possible.
   */
  partialStart({ firstIndex, segments, epochs }: DurableState): Pick<RestorePoint, 'firstIndex' | 'base'> | undefined {
    if (this.#newStubsFrom < Infinity) return undefined
    const unchanged = { firstIndex, base: Infinity }
    if (firstIndex === 1) return unchanged

    const point = this.shippedPoint
    if (point === undefined || firstIndex < point.firstIndex) return undefined
    // After a reset() to an earlier index, the point's first index belongs to another history.
    if (survivingIndex(point.epochs.at(-1)!, epochs) < point.firstIndex - 1) return undefined
    if (firstIndex === point.firstIndex) return unchanged

    // The archive has the truncated entries only if the log's segments continue the point without a gap.
    const { predecessor } = segments[0]!.header
    const isNext = predecessor?.id === point.segment.id && predecessor.commitCrc === point.end.commitCrc
    return isNext || segments.some(({ header }) => header.salt === point.segment.salt) ? point : undefined
  }
}

export function erasuresOf({ manifest }: DurableState): number {
  return manifest.erasures ?? 0
}

/**
 * The extents among `unshipped` whose stubs may not be those of this log. `matched` has the salts of the segments whose
 * newest upload matches their file. A deleted segment cannot be compared, but the writer of a disk snapshot would have
 * started an epoch before it deleted anything.
 */
export function unverifiedStubs(
  unshipped: readonly Extent[],
  { segments, epochs }: DurableState,
  matched: Pick<ReadonlySet<string>, 'has'>,
): Extent[] {
  const live = new Set(segments.map(({ header }) => header.salt))
  const isOwn = ({ segment: { salt }, epoch }: Extent) =>
    live.has(salt) ? matched.has(salt) : epoch.id === epochs.at(-1)!.id
  const verified = new Set([...groupBySegment(unshipped).values()].flat().filter(isOwn))
  return unshipped.filter(extent => extent.stubsBefore !== undefined && !verified.has(extent))
}

/** The entries that were uploaded up to `lastSequence`, but that a restore of `point` lacks. The range may be empty. */
export async function uploadedAfter(archive: Archive, point: RestorePoint, lastSequence: number): Promise<EntryRange> {
  const newest = point.sequence < lastSequence ? await archive.newestPoint(lastSequence, { salvage: true }) : point
  // After truncateAfter() or reset(), the upload replaces entries of the point.
  const common = commonHistory(point, newest.epochs) ?? point.end
  // Not every object has a point.
  const extents = await archive.extents(newest.sequence + 1, lastSequence)
  const lastIndex = extents.reduce((max, { end }) => Math.max(max, end.lastIndex), newest.end.lastIndex)
  return { firstIndex: common.lastIndex + 1, lastIndex }
}
