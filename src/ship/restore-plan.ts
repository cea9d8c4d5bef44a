import { WalError } from '../core/errors.js'
import { type ArchiveState, chainOf, isNamed, isSame, type PartRecord, type SegmentRecord } from './state.js'

/** The moment that is restored: the newest, a time in milliseconds since the Unix epoch, or the last index. */
export type Moment = { kind: 'newest' } | { kind: 'time'; at: number } | { kind: 'index'; index: number }

/** A segment of the restored log. */
export interface PlannedSegment {
  record: SegmentRecord
  /** Bytes from here on are not part of it. */
  end: number
  /** Nor are later entries, also where the commit that ends there holds some: a truncation took them back. */
  lastIndex: number
  /** What its bytes are made of: those that reach below the end. */
  parts: PartRecord[]
}

/** What has to be fetched, and where the log ends in it. */
export interface RestorePlan {
  firstIndex: number
  /** Oldest first. */
  segments: PlannedSegment[]
  /** Where in the last segment the log ends before that does; undefined: with it. */
  cut: { index: number } | { after: number } | undefined
}

/** Pure. Throws WAL_INDEX_OUT_OF_RANGE for an index that the log has not come to, WAL_TRUNCATED for one that is no longer there. */
export function planRestore(state: ArchiveState, moment: Moment, store: string): RestorePlan {
  const newest = state.segments.find(record => isSame(state.log.newest, record))
  if (moment.kind === 'time') return planTime(state, moment.at)
  const { firstIndex, lastIndex } = state.log
  if (moment.kind === 'newest') return whole(chainOf(state, newest, firstIndex), firstIndex)
  const { index } = moment
  if (index > lastIndex) throw outOfRange(store, index, lastIndex)
  const all = chainOf(state, newest, index < firstIndex - 1 ? 0 : firstIndex)
  const plan = whole(all, index < firstIndex - 1 ? firstOf(all) : firstIndex)
  if (index < plan.firstIndex - 1) throw tooOld(store, index, plan.firstIndex)
  return planUpTo(plan, index)
}

/** The same up to that entry, in whatever history it is of. */
export function planUpTo(plan: RestorePlan, index: number): RestorePlan {
  return endingAt(plan, segment => segment.lastIndex >= index, { index })
}

/** As the log was at that time: up to the last entry before the first later one, in what no truncation had taken back by then. */
function planTime(state: ArchiveState, at: number): RestorePlan {
  const known = state.firstIndexes.filter(([since]) => since <= at).at(-1) ?? state.firstIndexes[0]
  const chain = chainOf(state, newestAt(state, at), known?.[1] ?? 0)
  const plan = whole(chain, Math.max(known?.[1] ?? 0, firstOf(chain)))
  return endingAt(plan, ({ maxTimestamp }) => maxTimestamp !== null && maxTimestamp > at, { after: at })
}

/**
 * The newest segment at that time: every segment was the newest from when it was made until the next one was, by rotation, a truncation,
 * a reset or another copy that went on. Those that only went on from it may hold entries that were accepted before they were made.
 */
function newestAt(state: ArchiveState, at: number): SegmentRecord {
  const madeAt = timesOf(state)
  const inTurn = [...state.segments].sort((a, b) => madeAt.get(a)! - madeAt.get(b)! || a.id - b.id)
  let i = Math.max(
    0,
    inTurn.findLastIndex(record => madeAt.get(record)! <= at),
  )
  while (i + 1 < inTurn.length && goesOnFrom(inTurn[i]!, inTurn[i + 1]!)) i++
  return inTurn[i]!
}

/** When each segment was made. A clock that was set back puts none before those that it follows, nor the log's newest before any. */
function timesOf(state: ArchiveState): Map<SegmentRecord, number> {
  const times = new Map(state.segments.map(record => [record, record.createdAt]))
  const latest = [...times.values()].reduce((a, b) => Math.max(a, b), 0)
  const newest = state.segments.find(record => isSame(state.log.newest, record))
  let before = 0
  for (const record of chainOf(state, newest, 0)) {
    before = Math.max(before, record.createdAt)
    times.set(record, record === newest ? latest : before)
  }
  return times
}

/** Whether all of a segment's entries are still part of the log with the next one. */
function goesOnFrom(record: SegmentRecord, { predecessor }: SegmentRecord): boolean {
  if (predecessor === null || !isNamed(record, predecessor)) return false
  return predecessor.endOffset === record.end.offset && predecessor.lastIndex === record.end.lastIndex
}

function firstOf(chain: readonly SegmentRecord[]): number {
  const oldest = chain[0]!
  return Math.min(oldest.firstIndex, oldest.gap?.firstIndex ?? oldest.firstIndex)
}

function whole(chain: readonly SegmentRecord[], firstIndex: number): RestorePlan {
  const segments = chain.map((record, i) => planned(record, chain[i + 1]?.predecessor ?? undefined))
  return { firstIndex: Math.max(firstIndex, firstOf(chain)), segments, cut: undefined }
}

/** A segment as far as its successor goes on from it. */
function planned(record: SegmentRecord, cut: SegmentRecord['predecessor'] | undefined): PlannedSegment {
  const { endOffset: end, lastIndex } = cut ?? { endOffset: record.end.offset, lastIndex: record.end.lastIndex }
  const parts = record.parts.filter(({ from }) => from < end)
  return {
    record,
    end,
    lastIndex,
    parts: parts.map(part => ({ ...part, lastIndex: Math.min(part.lastIndex, lastIndex) })),
  }
}

/** The plan up to the first part that has what it ends with; nothing behind that is fetched. */
function endingAt(plan: RestorePlan, isLast: (part: PartRecord) => boolean, cut: RestorePlan['cut']): RestorePlan {
  const segments: PlannedSegment[] = []
  for (const segment of plan.segments) {
    const last = segment.parts.findIndex(isLast)
    if (last === -1) segments.push(segment)
    else {
      const parts = segment.parts.slice(0, last + 1)
      segments.push({ ...segment, parts, end: Math.min(segment.end, parts.at(-1)!.to) })
      return { ...plan, segments, cut }
    }
  }
  return { ...plan, segments, cut }
}

function outOfRange(store: string, index: number, lastIndex: number): WalError {
  const message = `The log in the archive in ${store} ends with entry ${lastIndex}, and was to be restored up to ${index}. What it held before a truncation can be had by time: option 'at'.`
  return new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, lastIndex })
}

function tooOld(store: string, index: number, firstIndex: number): WalError {
  const message = `The archive in ${store} begins with entry ${firstIndex}, and was to be restored up to ${index}.`
  return new WalError('WAL_TRUNCATED', message, { index, firstIndex, lost: 'before' })
}
