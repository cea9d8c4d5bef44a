import type { RetentionLimits } from '../core/options.js'

export interface RetainedSegment {
  readonly lastIndex: number
  readonly sealed: boolean
  readonly end: { readonly offset: number }
}

export interface RetentionInput<S extends RetainedSegment> {
  /** Oldest first. */
  segments: readonly S[]
  limits: RetentionLimits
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
}: Pick<RetentionInput<S>, 'segments' | 'limits' | 'ageOf'>): S[] {
  let count = segments.length
  let bytes = 0
  for (const { end } of segments) bytes += end.offset
  const expired: S[] = []
  for (const segment of segments) {
    if (!segment.sealed) break
    const isOld = (ageOf(segment) ?? Number.NEGATIVE_INFINITY) > limits.maxAgeMs
    if (count <= limits.maxSegments && bytes <= limits.maxBytes && !isOld) break
    expired.push(segment)
    count--
    bytes -= segment.end.offset
  }
  return expired
}
