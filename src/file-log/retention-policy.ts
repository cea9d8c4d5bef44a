import type { RetentionLimits } from '../core/options.js'
import type { Segment } from '../segments/model/segment.js'

export interface RetainedSegment {
  readonly lastIndex: number
  readonly sealed: boolean
  readonly end: { readonly offset: number }
}

export interface RetentionInput<S extends RetainedSegment> {
  /** Oldest first. */
  segments: readonly S[]
  limits: RetentionLimits
  /** The result of `findContinuations`. */
  continuations?: ReadonlyMap<S, number>
  /** Milliseconds since the segment was sealed, or undefined if not yet known. */
  ageOf: (segment: S) => number | undefined
  /** First index that a hold still needs, or Infinity. Honored up to `maxHeldBytes`. */
  heldFrom: number
  maxHeldBytes: number
  /** First index that a running backup still needs, or Infinity. Always honored. */
  pinnedFrom: number
}

export interface RetentionDecision<S> {
  /** A prefix of the segment list. Never includes the active segment. */
  remove: S[]
  /**
   * Size of the expired segments that holds still need, including any that are removed for exceeding `maxHeldBytes`.
   */
  heldBytes: number
}

/**
 * Selects the segments to delete: all expired segments, except pinned ones and the newest `maxHeldBytes` of held ones.
 */
export function decideRetention<S extends RetainedSegment>(input: RetentionInput<S>): RetentionDecision<S> {
  const { heldFrom, maxHeldBytes, pinnedFrom } = input
  const expired = expiredSegments(input)
  let heldBytes = heldBytesOf(expired, heldFrom)
  const decision: RetentionDecision<S> = { remove: [], heldBytes }
  for (const segment of expired) {
    if (segment.lastIndex >= pinnedFrom) break
    if (segment.lastIndex >= heldFrom) {
      if (heldBytes <= maxHeldBytes) break
      heldBytes -= segment.end.offset
    }
    decision.remove.push(segment)
  }
  return decision
}

/** Total size of the segments with entries at or after `heldFrom`. */
export function heldBytesOf(segments: readonly RetainedSegment[], heldFrom: number): number {
  let bytes = 0
  for (const { lastIndex, end } of segments) if (lastIndex >= heldFrom) bytes += end.offset
  return bytes
}

/** The oldest sealed segments that exceed a limit, ignoring holds and pins. */
export function expiredSegments<S extends RetainedSegment>({
  segments,
  limits,
  ageOf,
  continuations = new Map(),
}: Pick<RetentionInput<S>, 'segments' | 'limits' | 'ageOf' | 'continuations'>): S[] {
  const countedBytes = (segment: S) => segment.end.offset - (continuations.get(segment) ?? 0)
  let count = segments.length - continuations.size
  let bytes = 0
  for (const segment of segments) bytes += countedBytes(segment)
  const expired: S[] = []
  for (const [i, segment] of segments.entries()) {
    if (!segment.sealed) break
    const isOld = (ageOf(segment) ?? Number.NEGATIVE_INFINITY) > limits.maxAgeMs
    if (count <= limits.maxSegments && bytes <= limits.maxBytes && !isOld) break
    expired.push(segment)
    if (!continuations.has(segments[i + 1]!)) count--
    bytes -= countedBytes(segment)
  }
  return expired
}

/** The size at which a segment is rotated. */
export interface SegmentCapacity {
  bytes: number
  entries: number
}

/**
 * Finds the segments that exist only because of a crash, and maps each to the size of its header.
 *
 * Recovery always starts a new segment. If those counted toward the limits, a crash loop would evict history. Retention
 * therefore treats such a segment as a continuation of its predecessor, until together they have reached `capacity`.
 */
export function findContinuations(segments: readonly Segment[], capacity: SegmentCapacity): Map<Segment, number> {
  const continuations = new Map<Segment, number>()
  let bytes = 0
  let entries = 0
  for (const [i, segment] of segments.entries()) {
    const { header, contentStart } = segment
    // Rotation and truncation leave publishedEnd at 0. Repair sets it too, but mostly within one epoch.
    const isRecovered = i > 0 && header.publishedEnd > 0 && header.epoch.counter > segments[i - 1]!.header.epoch.counter
    if (isRecovered && bytes < capacity.bytes && entries < capacity.entries) continuations.set(segment, contentStart)
    else [bytes, entries] = [contentStart, 0]
    bytes += segment.bytes - contentStart
    entries += segment.lastIndex - segment.firstIndex + 1
  }
  return continuations
}
