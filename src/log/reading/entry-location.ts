import type { Window } from '../../codec/bytes/memory.js'
import type { Format } from '../../codec/record/format.js'
import type { Segment } from '../../segments/model/segment.js'
import type { WindowRequest } from '../../segments/reading/window.js'

/** A byte range of a segment that contains an entry. */
export interface EntryLocation extends WindowRequest {
  /** Number of entries in the range that precede it. */
  skip: number
}

/**
 * Skips `skip` entries from window position `from` and returns the new position, or undefined if the bytes are
 * malformed. Checksums are not verified, so the caller must verify the entry that it arrives at.
 */
export function skipEntries(
  format: Format,
  { header }: Segment,
  window: Window,
  skip: number,
  from = 0,
): number | undefined {
  if (skip === 0) return from
  const binding = format.bind(header)
  let position = from
  for (let left = skip; left > 0; left--) {
    const span = format.entrySpan(window, position)
    if (span === undefined || position + span >= window.length) return undefined
    // Skip the commit framing if this was the last entry of a commit.
    position = format.skipFrames(window, position + span, binding)
  }
  return position
}
