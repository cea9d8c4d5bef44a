import type { Window } from '../../codec/bytes/memory.js'
import type { Format } from '../../codec/record/format.js'
import type { Segment } from '../../segments/model/segment.js'
import type { WindowRequest } from '../../segments/reading/window.js'

/** What has to be read for an entry. */
export interface EntryLocation extends WindowRequest {
  /** How many entries stand before it in what is read. */
  skip: number
}

/**
 * Position of the entry that stands `skip` entries behind the one at `from` in a window; undefined where the bytes on the way do not look
 * like entries. What is passed on the way is not verified: whether it is the right entry is for the reader to check, as always.
 */
export function passEntries(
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
    // Between the last entry of a commit and the first of the next lies the frame of that one.
    position = format.skipFrames(window, position + span, binding)
  }
  return position
}
