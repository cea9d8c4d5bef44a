import { randomBytes } from 'node:crypto'
import type { Epoch, FormatVersion, SegmentHeader } from '../../codec/record/format.js'
import { predecessorOf } from '../model/ends.js'
import type { Segment } from '../model/segment.js'

/** What the next segment begins with and follows. */
export interface Successor {
  firstIndex: number
  epoch: Epoch
  now: number
  after: Segment | 'nothing'
  /** Entries before it that a repair declared lost. */
  gap?: SegmentHeader['gap']
}

export type Limits = Pick<SegmentHeader, 'maxEntryBytes' | 'maxBatchBytes'>

interface Given {
  /** Of the segment that is the newest so far. */
  before: SegmentHeader
  version: FormatVersion
  limits: Limits
  epochBefore: Epoch | undefined
}

/** The header of the segment that comes next. */
export function headerOf({ firstIndex, epoch, now, after, gap }: Successor, given: Given): SegmentHeader {
  const { before, version, limits, epochBefore } = given
  return {
    ...before,
    ...limits,
    version,
    id: before.id + 1,
    firstIndex,
    epoch,
    epochBefore,
    salt: randomBytes(16).toString('hex'),
    createdAt: now,
    publishedEnd: 0,
    publishedLastIndex: 0,
    gap,
    begins: after === 'nothing',
    predecessor: after === 'nothing' ? undefined : predecessorOf(after, now),
  }
}

/** Of a segment that entries are copied to: readers go by its limits, and the entries were written by those of another. */
export function limitsOfBoth(one: Limits, other: Limits): Limits {
  return {
    maxEntryBytes: Math.max(one.maxEntryBytes, other.maxEntryBytes),
    maxBatchBytes: Math.max(one.maxBatchBytes, other.maxBatchBytes),
  }
}
