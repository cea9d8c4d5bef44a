import type { EntryPositions, Memory } from '../../codec/bytes/memory.js'
import type { DurableWatermark, RecoveryPoint } from '../../codec/metadata/manifest.js'
import type { Epoch, Predecessor, SealedCommit } from '../../codec/record/format.js'
import type { Segment, SegmentEnd } from './segment.js'

/** The end of the content once the commit stands behind `before`. */
export function endAfter(before: SegmentEnd, body: CommitBody, sealed: SealedCommit): SegmentEnd {
  return {
    offset: before.offset + sealed.end - body.start,
    lastIndex: body.firstIndex + body.count - 1,
    commitCrc: sealed.crc,
    commitOffset: before.offset,
    minTimestamp: Math.min(before.minTimestamp, body.minTimestamp),
    maxTimestamp: Math.max(before.maxTimestamp, body.maxTimestamp),
    lastTerm: body.lastTerm,
    epochOffset: before.epochOffset,
  }
}

/** What a successor says about the segment it ends. */
export function predecessorOf({ id, end }: Pick<Segment, 'id' | 'end'>, sealedAt: number): Predecessor {
  const { offset, lastIndex, commitCrc, minTimestamp, maxTimestamp, lastTerm, epochOffset } = end
  return { id, endOffset: offset, lastIndex, commitCrc, minTimestamp, maxTimestamp, lastTerm, epochOffset, sealedAt }
}

/** The end of a segment as the manifest notes it. */
export function recoveryPointAt(segmentId: number, end: SegmentEnd): RecoveryPoint {
  const { offset, lastIndex, commitOffset, minTimestamp, maxTimestamp, lastTerm, epochOffset } = end
  return { segmentId, offset, index: lastIndex, commitOffset, minTimestamp, maxTimestamp, lastTerm, epochOffset }
}

/** Of a log of which nothing is known to be durable. */
export const NO_RECOVERY_POINT: RecoveryPoint = {
  segmentId: 0,
  offset: 0,
  index: 0,
  commitOffset: 0,
  minTimestamp: Infinity,
  maxTimestamp: -Infinity,
  lastTerm: 0,
  epochOffset: 0,
}

/** What the mark says once the active segment is durable up to `offset`, and the log up to `index`. */
export function watermarkOf(
  log: { logId: string; epoch: Epoch; active: Segment },
  offset: number,
  index: number,
): DurableWatermark {
  const { logId, epoch, active } = log
  return { logId, epoch, segmentId: active.id, offset, index, epochOffset: active.end.epochOffset }
}

/** A commit as it lies in memory, ready but for its frame. */
export interface CommitBody {
  memory: Memory
  /** Position of the commit in `memory`; `end` is behind its last entry. */
  start: number
  end: number
  firstIndex: number
  count: number
  minTimestamp: number
  maxTimestamp: number
  lastTerm: number
  /** Positions of its entries in `memory`. */
  offsets: EntryPositions
}
