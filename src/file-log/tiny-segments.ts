import type { ResolvedOptions } from '../core/options.js'
import type { SegmentStore } from '../segments/writing/segment-store.js'

/** A segment takes at least 8 KiB on disk, so one with fewer bytes of commits than this is mostly overhead. */
const TINY_BYTES = 1024
const MANY_SEGMENTS = 100
/** Fewer tiny segments than this say nothing about how the log is usually rotated. */
const MIN_SEGMENTS = 5
/** With a producer and keys, a tiny segment takes 16 KiB. The rest allows for the space that retention keeps free. */
const BYTES_PER_SEGMENT = 24 * 1024

const ADVICE =
  "Each segment takes at least 8 KiB, counts against retention, and slows down opening. Rotate less often. With 'rotateBy', sort the input. Each run of a program that uses 'rotateBy' also starts a segment, so leave it out of a job that runs often"

/**
 * Returns a check that warns once if the newest sealed segments are tiny on average. It looks only at the segments, so it
 * covers every cause of a rotation, and the rotations of earlier processes.
 */
export function watchTinySegments(
  store: Pick<SegmentStore, 'segments' | 'directory'>,
  { retention, logger }: Pick<ResolvedOptions<never, unknown>, 'retention' | 'logger'>,
): () => void {
  // A small limit deletes tiny segments before there are many, which is when they cost the most entries.
  const { maxBytes = Infinity, maxSegments = Infinity } = retention?.limits ?? {}
  const kept = Math.min(maxSegments, Math.floor(maxBytes / BYTES_PER_SEGMENT))
  const count = Math.max(MIN_SEGMENTS, Math.min(MANY_SEGMENTS, kept))
  let hasWarned = false

  return () => {
    if (hasWarned || store.segments.length <= count) return
    const newest = store.segments.slice(-count - 1, -1)
    const bytes = newest.reduce((sum, segment) => sum + segment.bytes - segment.contentStart, 0)
    if (bytes >= count * TINY_BYTES) return

    hasWarned = true
    const fields = { directory: store.directory, segments: count, averageBytes: Math.round(bytes / count) }
    logger.warn({ ...fields, error: ADVICE }, 'the log has many tiny segments')
  }
}
