import type { ResolvedOptions } from '../../core/options.js'
import type { Sizes } from '../../core/tuning.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'
import { CommitBuilder } from './commit-builder.js'
import type { PendingCommit } from './pending-commit.js'
import type { Watermarks } from './watermarks.js'

/** The admission of a log that goes on where `store` ends. */
export function openAdmission(
  store: SegmentStore,
  clock: Clock,
  options: ResolvedOptions<never, unknown> & Pick<Sizes, 'commitMaxBytes'>,
  { marks, onOpen }: { marks: Watermarks; onOpen: (commit: PendingCommit) => void },
): CommitBuilder {
  const { active, format } = store
  const isDirect = store.io === 'direct'
  const limits = { ...options, isDirect, segmentMaxEntries: options.rotation.maxEntries ?? Infinity }
  const bytes = active.end.offset - active.contentStart + store.openingBytes
  const fill = { bytes, entries: active.lastIndex - active.firstIndex + 1 }
  const from = { marks, directory: store.directory, lastTerm: active.end.lastTerm, fill, onOpen }
  const builder = new CommitBuilder(format, limits, clock, from)
  // Entries above the active segment's own limits could not be told from damage when it is read.
  if (store.limitsGrew) builder.rotate()
  // What is written to a backup first, or to a log of an older version, goes into a segment of its own.
  if (store.mustSucceed) builder.startedSegment()
  return builder
}
