import type { Format } from '../../codec/record/format.js'
import type { File } from '../../common/backend/file-system.js'
import { findSegment, type Segment } from '../../segments/model/segment.js'
import { findIntactRuns, type IntactRun } from '../../segments/reading/audit.js'
import type { ScanFailure } from '../../segments/reading/scan.js'
import { runWalk } from '../../segments/reading/window.js'
import { withOverrides } from '../../util/overrides.js'
import { unreadable } from './errors.js'
import type { SegmentFiles } from './segment-files.js'
import { joinOrStart } from './shared-jobs.js'

interface LogState {
  readonly format: Format
  readonly segments: readonly Segment[]
  readonly follower?: unknown
}

interface Examination {
  readonly failure: ScanFailure
  /** Later entries were appended since. */
  readonly lastIndex: number
  readonly intactRuns: readonly IntactRun[]
}

/**
 * Remembers which commits are intact in the segments in which a cursor has met corruption.
 *
 * A failed read is often repeated in a shorter range or by offset, which verifies only single entries. An entry from a
 * diverged copy of the log passes that check. So cursors ask here before they deliver what they have read.
 */
export class CorruptSegments {
  readonly #files: SegmentFiles
  readonly #state: LogState
  readonly #examined = new WeakMap<Segment, Examination>()
  readonly #reexamining = new Map<Segment, Promise<void>>()
  #hasExamined = false

  constructor(files: SegmentFiles, state: LogState) {
    this.#files = files
    this.#state = state
  }

  /** Reads the whole segment in which a scan has failed. If that fails too, no commit counts as intact. */
  async examine(failure: ScanFailure): Promise<void> {
    const { segment } = failure
    const { lastIndex } = segment
    const intactRuns = await this.#files
      .using(segment, file => readIntactRuns(file, this.#state, segment))
      .catch(() => [])
    this.#examined.set(segment, { failure, lastIndex, intactRuns })
    this.#hasExamined = true
  }

  /** The intact commits around entry `index`, as of the last examination. */
  intactRunAt(segment: Segment, index: number): IntactRun | undefined {
    return this.#examined.get(segment)?.intactRuns.find(run => run.firstIndex <= index && index <= run.lastIndex)
  }

  /** The first entry from `index` on whose commit is known to be corrupt, or Infinity. */
  nextCorruptIndex(segment: Segment, index: number): number {
    const examination = this.#examined.get(segment)
    if (examination === undefined) return Infinity
    const run = this.intactRunAt(segment, index)
    const next = run === undefined ? index : run.lastIndex + 1
    return next <= examination.lastIndex ? next : Infinity
  }

  /** Rejects with `WAL_CORRUPT` if one of these entries is in a commit that was found corrupt, and still is. */
  async assertIntact(indexes: readonly number[]): Promise<void> {
    if (!this.#hasExamined) return
    for (const index of indexes) {
      const segment = findSegment(this.#state.segments, index)
      if (segment === undefined || this.nextCorruptIndex(segment, index) > index) continue

      // The fault may have been transient, such as a stale page cache.
      const { failure } = this.#examined.get(segment)!
      // Concurrent refusals share one scan. A new failure cannot join it, because it may have passed those bytes already.
      await joinOrStart(this.#reexamining, segment, () => this.examine(failure))
      if (this.nextCorruptIndex(segment, index) === index) throw unreadable(failure, index)
    }
  }
}

/** A failing disk often has unreadable blocks too. They count as corrupt bytes, so that other commits stay readable. */
async function readIntactRuns(file: File, { format, follower }: LogState, segment: Segment): Promise<IntactRun[]> {
  const { contentStart } = segment
  const limit = segment.end.offset
  let hasUnreadableBytes = false
  const withEioAsZeros = withOverrides(file, {
    async read(buffer, offset, length, position) {
      try {
        return await file.read(buffer, offset, length, position)
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'EIO') throw error
        hasUnreadableBytes = true
        buffer.fill(0, offset, offset + length)
        return length
      }
    },
  })

  const isWriter = follower === undefined
  const runs = await runWalk(withEioAsZeros, findIntactRuns(format, segment, isWriter))
  if (!hasUnreadableBytes) return runs
  // Those bytes may hide the link that reveals a stale block, so commits between two corrupt ranges are uncertain.
  return runs.filter(run => run.offset === contentStart || run.end === limit)
}
