import { EntryPositions, emptyScanDetails, type ScanState } from '../../codec/bytes/memory.js'
import type { SeekPoint } from '../../codec/metadata/segment-index.js'
import type { Format } from '../../codec/record/format.js'
import { sizes } from '../../common/tuning.js'
import { readSeekPoints } from '../../segments/catalog/index-file.js'
import type { Segment, SegmentEnd } from '../../segments/model/segment.js'
import { startScanIn, walkSegment } from '../../segments/reading/scan.js'
import { runWalk, type Walk } from '../../segments/reading/window.js'
import type { SegmentFiles } from './segment-files.js'

export interface SeekIndexConfig {
  files: SegmentFiles
  format: Format
  /** Called after a seek had to scan because the index file is missing, incomplete or invalid. */
  onScanned: (segment: Segment) => void
}

interface Point extends SeekPoint {
  /** Unset for a point from an index file until it has been checked against the segment. */
  isVerified?: true
}

interface SegmentPoints {
  /** Ordered by offset. The first one is the start of the segment. */
  points: Point[]
  loading?: Promise<void>
  scanning?: Promise<void> | undefined
  /** Number of valid points in the index file, counting the start of the segment. */
  savedCount: number
}

/** A 64 MiB segment has at most 1,024 points. */
const MAX_CACHED_SEGMENTS = 8

/**
 * Finds a commit boundary shortly before an index or timestamp, so that a cursor need not scan from the start of the
 * segment. The writer records a point every `seekIntervalBytes` and saves the points on rotation and on close. As in
 * Kafka's time index, a point holds the highest timestamp so far, so entry timestamps need not be ordered.
 *
 * The index file is never fsynced, and after a crash or a restore it may describe commits that the segment does not
 * contain. A saved point is therefore used only if the commit at its offset has the expected index and previous CRC.
 * Commit CRCs form a chain, so this also proves that the point was computed from the same preceding commits. Missing
 * and invalid points are rebuilt by scanning.
 */
export class SeekIndex {
  readonly #config: SeekIndexConfig
  /** By path, least recently used first. A truncation replaces the Segment object, but the points remain valid. */
  readonly #cache = new Map<string, SegmentPoints>()
  /** The segment being written is exempt from eviction. */
  #activePath: string | undefined

  constructor(config: SeekIndexConfig) {
    this.#config = config
  }

  /** Called by the writer after each commit. */
  committed(active: Segment, isFirstCommit: boolean): void {
    this.#activePath = active.path
    const state = this.#cache.get(active.path) ?? this.#touch(active)
    if (isFirstCommit) state.loading = Promise.resolve()
    addPoint(state.points, pointAfter(active.end, active.end.lastIndex + 1, active.end.maxTimestamp))
  }

  evict(segment: Segment): void {
    this.#cache.delete(segment.path)
  }

  /** Starts a scan at or before entry `index`. It verifies the commit chain from there on. */
  async scanFrom(segment: Segment, index: number): Promise<ScanState> {
    return this.#startScan(segment, await this.#findLast(segment, point => point.index <= index))
  }

  /** Returns an index such that all earlier entries of the segment are older than `timestamp`. */
  async lowerBound(segment: Segment, timestamp: number): Promise<number> {
    return (await this.#findLast(segment, point => point.maxTimestamp < timestamp)).index
  }

  /** Returns the points for the index file of a sealed segment, scanning any ranges that have none. */
  async allPoints(segment: Segment): Promise<SeekPoint[]> {
    const state = await this.#load(segment)
    for (const point of state.points) {
      const limit = unindexedEnd(segment, state.points, point)
      if (limit === undefined) continue
      if (!(await this.#verify(segment, state, point))) {
        await this.#scan(segment, state, state.points[0]!, segment.end.offset)
        break
      }
      await this.#scan(segment, state, point, limit)
    }
    return state.points.slice(1)
  }

  /** Returns the known points of the active segment, or undefined if its index file needs no update. Never scans. */
  async unsavedPoints(active: Segment): Promise<SeekPoint[] | undefined> {
    // A segment that fits in one read is cheaper to scan than to index.
    if (!this.#cache.has(active.path) || active.end.offset <= sizes.windowBytes) return undefined
    const { points, savedCount } = await this.#load(active)
    return points.length === savedCount ? undefined : points.slice(1)
  }

  async #findLast(segment: Segment, precedesTarget: (point: SeekPoint) => boolean): Promise<SeekPoint> {
    const state = await this.#load(segment)
    const isCandidate = (point: Point) => point.offset < segment.end.offset && precedesTarget(point)
    for (let hasScanned = false; ; ) {
      const point = state.points.findLast(isCandidate) ?? state.points[0]!
      if (!(await this.#verify(segment, state, point))) continue
      const limit = unindexedEnd(segment, state.points, point)
      if (limit === undefined || hasScanned) return point
      // Concurrent seeks share one scan.
      state.scanning ??= this.#scan(segment, state, point, limit)
        .then(() => this.#config.onScanned(segment))
        .finally(() => {
          state.scanning = undefined
        })
      await state.scanning
      hasScanned = true
    }
  }

  #touch({ path, contentStart, header }: Segment): SegmentPoints {
    const start = { offset: contentStart, commitOffset: 0, commitCrc: header.predecessor?.commitCrc ?? 0 }
    const state = this.#cache.get(path) ?? { points: [pointAfter(start, header.firstIndex, -Infinity)], savedCount: 1 }
    this.#cache.delete(path)
    this.#cache.set(path, state)
    for (const oldest of this.#cache.keys()) {
      if (this.#cache.size > MAX_CACHED_SEGMENTS && oldest !== this.#activePath) this.#cache.delete(oldest)
    }
    return state
  }

  async #load(segment: Segment): Promise<SegmentPoints> {
    const { files, format } = this.#config
    const state = this.#touch(segment)
    if (segment.end.offset - segment.contentStart < sizes.seekIntervalBytes) return state
    state.loading ??= files.readIndex(segment, readSeekPoints).then((saved = []) => {
      const { contentStart, end } = segment
      const inRange = saved.filter(
        ({ offset }) => offset > contentStart && offset <= end.offset && offset % format.alignment === 0,
      )
      state.savedCount += inRange.length
      state.points = mergePoints(state.points, inRange)
    })
    await state.loading
    return state
  }

  /** If the point does not match the segment, discards all unverified points. */
  async #verify(segment: Segment, state: SegmentPoints, point: Point): Promise<boolean> {
    if (point.isVerified) return true
    const { files, format } = this.#config
    const check = startsAtCommit(format, this.#startScan(segment, point))
    if (await files.using(segment, file => runWalk(file, check))) {
      point.isVerified = true
      return true
    }
    state.points = state.points.filter(({ isVerified }) => isVerified)
    state.savedCount = 0
    return false
  }

  /** Adds the points from `start` to about `limit`. Throws ScanFailure if that range is corrupt. */
  async #scan(segment: Segment, state: SegmentPoints, start: Point, limit: number): Promise<void> {
    const { files, format } = this.#config
    const points = [start]
    const details = { ...emptyScanDetails(), maxTimestamp: start.maxTimestamp }
    details.onCommitEnd = end => {
      addPoint(points, pointAfter(end, end.index, details.maxTimestamp))
      details.commits.length = 0
    }
    const scan = this.#startScan(segment, start)
    scan.details = details
    // `limit` may come from an unverified point, so it cannot serve as the scan's own limit.
    const walk = walkSegment(format, segment, scan, () => (scan.offset >= limit ? 'stop' : undefined))
    await files.using(segment, file => runWalk(file, walk))
    state.points = mergePoints(points, state.points)
  }

  #startScan({ header, end }: Segment, { offset, index, previousCrc }: SeekPoint): ScanState {
    return startScanIn(this.#config.format, header, { offset, limit: end.offset, index, previousCrc })
  }
}

function addPoint(points: Point[], point: Point): void {
  const last = points.at(-1)
  if (last === undefined || point.offset - last.offset >= sizes.seekIntervalBytes) points.push(point)
}

function mergePoints(a: readonly Point[], b: readonly Point[]): Point[] {
  const merged: Point[] = []
  for (const point of [...a, ...b].sort((x, y) => x.offset - y.offset)) addPoint(merged, point)
  return merged
}

/** If points are missing after `point`, returns the end offset of the range without them. */
function unindexedEnd({ end }: Segment, points: readonly Point[], point: Point): number | undefined {
  const next = points.find(({ offset }) => offset > point.offset)
  const limit = Math.min(next?.previousOffset ?? end.offset, end.offset)
  // Merging two lists can leave points up to two intervals apart.
  return limit - point.offset > 2 * sizes.seekIntervalBytes ? limit : undefined
}

/** Whether the scan accepts its first commit header, which checks the offset, the index and the previous CRC. */
function* startsAtCommit(format: Format, scan: ScanState): Walk<boolean> {
  const { offset, limit } = scan
  for (let length = sizes.overlapBytes; ; ) {
    const window = yield { offset, length: Math.min(length, limit - offset) }
    const stop = format.scan(window, scan, new EntryPositions())
    if (scan.offset > offset) return true
    if (stop.kind !== 'more' || window.length < length) return false
    length = Math.max(stop.need, 4 * length)
  }
}

/** The point where a commit is known to end. */
function pointAfter(
  end: Pick<SegmentEnd, 'offset' | 'commitOffset' | 'commitCrc'>,
  index: number,
  maxTimestamp: number,
): Point {
  const { offset, commitOffset: previousOffset, commitCrc: previousCrc } = end
  return { offset, index, previousOffset, previousCrc, maxTimestamp, isVerified: true }
}
