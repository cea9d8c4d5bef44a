import type { RetentionLimits } from '../../common/options.js'
import { compareChains, type Segment } from '../../segments/model/segment.js'
import { bisect } from '../../util/arrays.js'

export interface RetainedSegment {
  readonly lastIndex: number
  readonly sealed: boolean
  readonly isEmpty: boolean
}

export interface ExpiryInput<S extends RetainedSegment> {
  /** Oldest first. */
  segments: readonly S[]
  limits: Pick<RetentionLimits, 'maxSegments' | 'maxAgeMs'>
  /** The result of `findContinuations`. */
  continuations?: ReadonlySet<S>
  /** Milliseconds since the segment was sealed, or undefined if not yet known. */
  ageOf: (segment: S) => number | undefined
  sizeOf: (segment: S) => number
  /** Bytes to delete so that the next writes stay within `maxBytes`. */
  excessBytes: number
}

export interface RetentionInput<S extends RetainedSegment> extends ExpiryInput<S> {
  /** If true, every segment counts as expired, so only holds and pins keep it. */
  deleteConsumed: boolean
  /** Where `deleteConsumed` stops. Some holds stop it, but delay no limit. */
  unconsumedFrom?: number
  /** First index that a hold keeps, or Infinity. */
  heldFrom: number
  /** The first index that a running backup still needs, or Infinity. Not even `'drop-oldest'` passes it. */
  pinnedFrom: number
  /** Present while a write waits for space. */
  shortage?: {
    bytes: number
    /** Replaces `heldFrom` until `bytes` are freed. */
    neededFrom: number
    /** Whether segments that exceed no limit may be deleted too. */
    ignoresLimits: boolean
  }
}

/**
 * Selects the segments to delete: the expired ones before the first that is held or pinned. The result is a prefix of
 * the segment list. It includes the active segment, which must be sealed first, only if a write needs its space.
 */
export function decideRetention<S extends RetainedSegment>(input: RetentionInput<S>): S[] {
  const { segments, heldFrom, pinnedFrom, shortage, unconsumedFrom = Infinity } = input
  const consumedCount = bisect(0, segments.length, at => segments[at]!.lastIndex >= unconsumedFrom)
  const expired = expiredSegments(input, shortage === undefined ? heldFrom : Infinity)
  const expiredCount = Math.max(input.deleteConsumed ? consumedCount : 0, expired.length)
  const remove: S[] = []
  let missingBytes = shortage?.bytes ?? 0
  for (const segment of segments) {
    const isNeeded = missingBytes > 0
    if (!segment.sealed && (!isNeeded || segment.isEmpty)) break
    if (segment.lastIndex >= pinnedFrom) break
    if (segment.lastIndex >= (isNeeded ? shortage!.neededFrom : heldFrom)) break
    if (remove.length >= expiredCount && !(isNeeded && shortage!.ignoresLimits)) break
    remove.push(segment)
    missingBytes -= input.sizeOf(segment)
  }
  return remove
}

/** The oldest sealed segments that exceed a limit and end before index `end`. */
export function expiredSegments<S extends RetainedSegment>(input: ExpiryInput<S>, end = Infinity): S[] {
  const { segments, limits, ageOf, sizeOf, continuations = new Set() } = input
  let count = segments.length - continuations.size
  let { excessBytes } = input
  const expired: S[] = []
  for (const [i, segment] of segments.entries()) {
    if (!segment.sealed || segment.lastIndex >= end) break
    const isOld = (ageOf(segment) ?? Number.NEGATIVE_INFINITY) > limits.maxAgeMs
    if (count <= limits.maxSegments && excessBytes <= 0 && !isOld) break
    expired.push(segment)
    if (!continuations.has(segments[i + 1]!)) count--
    excessBytes -= sizeOf(segment)
  }
  return expired
}

/** The size at which a segment is rotated. */
export interface SegmentCapacity {
  bytes: number
  entries: number
}

/**
 * Finds the segments that exist only because of a crash, a compaction or a restart.
 *
 * Recovery always starts a new segment, and compact() and close() often do. If those counted toward `maxSegments`, a
 * crash loop or frequent erasure would evict history.
 *
 * Retention therefore treats such a segment as a continuation of its predecessor, until together they have reached
 * `capacity`.
 */
function findContinuations(segments: readonly Segment[], capacity: SegmentCapacity): Set<Segment> {
  const continuations = new Set<Segment>()
  let bytes = 0
  let entries = 0
  for (const [i, segment] of segments.entries()) {
    const { header, contentStart } = segment
    // Rotation and truncation leave publishedEnd at 0. Repair sets it too, but mostly within one epoch.
    const isRecovered = i > 0 && header.publishedEnd > 0 && header.epoch.counter > segments[i - 1]!.header.epoch.counter
    const isEarly = isRecovered || (i > 0 && header.isContinuation)
    if (isEarly && bytes < capacity.bytes && entries < capacity.entries) continuations.add(segment)
    else [bytes, entries] = [contentStart, 0]
    bytes += segment.bytes - contentStart
    entries += segment.lastIndex - segment.firstIndex + 1
  }
  return continuations
}

/** Returns a findContinuations() that examines only what has changed since its last call. */
export function trackContinuations(capacity: SegmentCapacity): (segments: readonly Segment[]) => ReadonlySet<Segment> {
  const found = new Set<Segment>()
  let known: readonly Segment[] = []
  return segments => {
    const { keptCount, outdated } = compareChains(known, segments)
    known = segments
    // Whether a segment is one depends on its predecessors, back to the first that is not.
    let start = found.has(segments[0]!) ? 0 : Math.max(0, keptCount - 1)
    while (start > 0 && found.has(segments[start]!)) start--
    const changed = segments.slice(start)
    for (const segment of [...outdated, ...changed]) found.delete(segment)
    for (const segment of findContinuations(changed, capacity)) found.add(segment)
    return found
  }
}
