import {
  EntryPositions,
  noNotes,
  POSITION_MASK,
  type ScanNotes,
  type ScanState,
  startScan,
  type Window,
} from '../../codec/bytes/memory.js'
import type { Format, ScanStop, SegmentHeader } from '../../codec/record/format.js'
import { sizes } from '../../core/tuning.js'
import type { FileSystem } from '../../file-system/types.js'
import { emptyEnd, type Segment, type SegmentEnd } from '../model/segment.js'
import { drive, type Walk } from './window.js'

/** What a walk over a segment's content found. Nothing is judged here: recovery, verify and repair do that. */
export interface ScanReport {
  /** Behind the last whole commit. */
  end: SegmentEnd
  /** The whole commits, in order; of one that was verified alone nothing is noted here. */
  commits: ScanNotes['commits']
  /** Largest offset that some readable commit, also one behind the damage, proves to have been synced. */
  provenEnd: number
  damage: ScanCorruption | undefined
}

/** Bytes behind the last whole commit that are not zero, or zeros where a later commit proves that there was one. */
export interface ScanCorruption {
  offset: number
  reason: string
  /** Bytes from there to the last one that is not zero. */
  bytes: number
  /** Highest index that a readable commit behind the damage names; 0 when there is none. */
  lastIndexSeen: number
  /** Set when the first thing not understood is an intact entry or commit of a later version. */
  unsupportedFlags: number | undefined
}

/**
 * Walks a segment's commits from its start to the end of the file, then searches behind what stopped it. `index`: the walk begins
 * not at the segment's start but at that of a later commit, whose first entry this is.
 */
export function* scanSegment(
  format: Format,
  header: SegmentHeader,
  from: { contentStart: number; fileBytes: number; scanBytes?: number; index?: number },
): Walk<ScanReport> {
  const notes = noNotes()
  const state = startScan({
    binding: format.bind(header),
    maxEntryBytes: header.maxEntryBytes,
    offset: from.contentStart,
    limit: from.fileBytes,
    index: from.index ?? header.firstIndex,
    previousCrc: from.index === undefined ? (header.predecessor?.commitCrc ?? 0) : undefined,
    notes,
  })
  const { commits } = notes
  const report: ScanReport = { end: emptyEnd(header, from.contentStart), commits, provenEnd: 0, damage: undefined }
  const stop = yield* walkToEnd(format, state, report, from.scanBytes ?? sizes.openingScanBytes)
  while ((commits.at(-1)?.offset ?? -1) >= state.wholeEnd) commits.pop()
  report.end.minTimestamp = notes.minTimestamp
  report.end.maxTimestamp = notes.maxTimestamp
  report.end.offset = state.wholeEnd
  report.end.lastIndex = state.wholeIndex - 1
  report.end.commitCrc = state.previousCrc ?? 0
  report.end.commitOffset = state.lastCommitOffset
  report.end.epochOffset = state.epochOffset
  report.provenEnd = state.provenEnd
  if (stop.kind !== 'end') yield* searchBehind(format, state, stop, report)
  return report
}

/**
 * Walks until something stops it that reading on cannot mend: a window that is too short for what lies there is followed by a longer one,
 * unless the file had no more to give for the one that was asked for.
 */
function* walkToEnd(
  format: Format,
  state: ScanState,
  report: ScanReport,
  scanBytes: number,
): Walk<Exclude<ScanStop, { kind: 'more' }>> {
  const found = new EntryPositions()
  let wanted = scanBytes
  for (;;) {
    const { offset, index } = state
    const length = Math.min(wanted, Math.max(state.limit - offset, 0))
    const window = yield { offset, length }
    found.clear()
    const stop = format.scan(window, state, found)
    const whole = state.wholeIndex - index
    if (whole > 0) report.end.lastTerm = termOf(format, window, found, whole)
    if (stop.kind !== 'more') return stop
    if (window.length < length && state.offset === offset) {
      return { kind: 'bad', offset: state.offset, reason: 'the file ends inside an entry', blank: false }
    }
    wanted = Math.max(scanBytes, stop.need)
  }
}

/** Term of the last of the first `count` entries found in a window. */
export function termOf(format: Format, window: Window, found: EntryPositions, count = found.count): number {
  const alone = new EntryPositions(1)
  alone.push(found.slots[count - 1]! & POSITION_MASK)
  let term = 0
  format.eachStamp(window, alone, (_, found) => {
    term = found
  })
  return term
}

/** Term of the entry at `offset`; its bytes lie below `limit`. */
function* termAt(format: Format, offset: number, limit: number): Walk<number> {
  const window = yield { offset, length: limit - offset }
  const first = new EntryPositions(1)
  first.push(0)
  return termOf(format, window, first)
}

/** Looks for evidence behind the damage: the last byte that is not zero, and commits that are whole enough to testify. */
function* searchBehind(
  format: Format,
  state: ScanState,
  stop: Exclude<ScanStop, { kind: 'more' | 'end' }>,
  report: ScanReport,
): Walk<void> {
  const from = report.end.offset
  let lastByte = from
  let lastIndexSeen = 0
  const step = format.alignment
  // Windows overlap by a page so that a commit header on their border is seen whole.
  for (let offset = from; offset < state.limit; offset += sizes.windowBytes) {
    const window = yield { offset, length: Math.min(sizes.windowBytes + sizes.overlapBytes, state.limit - offset) }
    const at = lastNonZero(window.bytes, window.length)
    if (at >= 0) lastByte = offset + at + 1
    for (let position = 0; position < Math.min(sizes.windowBytes, window.length); position += step) {
      const probe = format.probeCommit(window, position, state.binding)
      if (probe === undefined) continue
      report.provenEnd = Math.max(report.provenEnd, probe.provenEnd)
      lastIndexSeen = Math.max(lastIndexSeen, probe.firstIndex + probe.count - 1)
    }
  }
  if (lastByte === from && report.provenEnd <= from) return
  report.damage = {
    offset: from,
    reason: stop.kind === 'bad' ? stop.reason : 'an entry of a later version',
    bytes: lastByte - from,
    lastIndexSeen,
    unsupportedFlags: stop.kind === 'unsupported' ? stop.flags : undefined,
  }
}

function lastNonZero(bytes: Uint8Array, length: number): number {
  let at = length - 1
  while (at >= 0 && bytes[at] === 0) at--
  return at
}

/** A walk over a segment of the chain from its first commit to its end. */
export function startSegmentScan(format: Format, segment: Segment): ScanState {
  const { header, end, contentStart } = segment
  return startScan({
    binding: format.bind(header),
    maxEntryBytes: header.maxEntryBytes,
    offset: contentStart,
    limit: end.offset,
    index: header.firstIndex,
    previousCrc: header.predecessor?.commitCrc ?? 0,
  })
}

/** Walks content that must be whole, up to `state.limit`; calls back after each window. Throws ScanFailure at the first bad byte. */
export function* walkSegment(format: Format, segment: Segment, state: ScanState, visit: WindowVisitor): Walk<void> {
  const found = new EntryPositions()
  let wanted = sizes.windowBytes
  while (state.offset < state.limit) {
    const offset = state.offset
    const length = Math.min(wanted, state.limit - offset)
    const window = yield { offset, length }
    found.clear()
    const stop = format.scan(window, state, found)
    if (stop.kind === 'end') assertEndsAsNamed(segment, state)
    if (visit(window, found) === 'stop' || stop.kind === 'end') return
    // The file ends before its content does. Where the window was whole, a longer one follows.
    const starved = stop.kind === 'more' && state.offset === offset && window.length < length
    if (stop.kind !== 'more' || starved) throw new ScanFailure(segment, stop)
    wanted = Math.max(sizes.windowBytes, stop.need)
  }
}

/**
 * A sealed segment ends with the commit that its successor goes on from. One of another copy of the log, which went on by itself,
 * can be whole, of the same length and of the right indexes: only this tells it.
 */
export function assertEndsAsNamed(segment: Segment, { wholeEnd, previousCrc, lastCommitOffset }: ScanState): void {
  const { sealed, end } = segment
  if (!sealed || wholeEnd !== end.offset || previousCrc === undefined || previousCrc === end.commitCrc) return
  const reason = 'its last commit is another than the one its successor goes on from'
  throw new ScanFailure(segment, { kind: 'bad', offset: lastCommitOffset, reason, blank: false })
}

type WindowVisitor = (window: Window, found: EntryPositions) => 'stop' | undefined

/** Adds to a segment's offset table what lies from `state` to its limit. */
export function walkOffsets(format: Format, segment: Segment, state: ScanState, offsets: EntryPositions): Walk<void> {
  return walkSegment(format, segment, state, (window, found) => {
    offsets.pushScaled(found, window.start, format.alignment)
    return undefined
  })
}

/** Where in its segment an entry lies, by its slot in the table of that. */
export function offsetOf(format: Format, slot: number): number {
  return (slot & POSITION_MASK) * format.alignment
}

/** A walk that begins at the commit which holds the entry in slot `at` of the segment's table. */
export function startScanAt(format: Format, segment: Segment, slots: Int32Array, at: number): ScanState {
  let first = at
  while (slots[first]! >= 0) first--
  return startScan({
    binding: format.bind(segment.header),
    maxEntryBytes: segment.header.maxEntryBytes,
    offset: offsetOf(format, slots[first]!) - format.commitPrefixBytes,
    limit: segment.end.offset,
    index: segment.firstIndex + first,
    previousCrc: undefined,
  })
}

type CutEnd = Pick<SegmentEnd, 'offset' | 'commitCrc' | 'commitOffset' | 'lastTerm' | 'epochOffset'>

/**
 * Finds the end and the CRC of the commit that holds `index`. All of the segment is read, and so checked, up to there; with `known`, the
 * table of all its entries, no more than has to be.
 */
export function* walkToIndex(format: Format, segment: Segment, index: number, known?: EntryPositions): Walk<CutEnd> {
  const { slots, count } = known ?? (yield* offsetsIn(format, segment))
  const at = index - segment.firstIndex
  let next = at + 1
  while (next < count && slots[next]! >= 0) next++
  const limit = next === count ? segment.end.offset : offsetOf(format, slots[next]!) - format.commitPrefixBytes
  const last = segment.end.epochOffset
  // Where another epoch has begun behind the cut, only a walk from the start tells which was the last one before it.
  const isShort = known !== undefined && last < limit
  const state = { ...(isShort ? startScanAt(format, segment, slots, at) : startSegmentScan(format, segment)), limit }
  yield* walkSegment(format, segment, state, () => undefined)
  const lastTerm = yield* termAt(format, offsetOf(format, slots[at]!), limit)
  const { wholeEnd: offset, commitCrc, lastCommitOffset: commitOffset, epochOffset } = state
  return { offset, commitCrc, commitOffset, lastTerm, epochOffset: isShort ? last : epochOffset }
}

/** What is left of a segment that is cut behind `index`, and where its entries lie. */
export function* walkToKept(
  format: Format,
  segment: Segment,
  index: number,
): Walk<{ end: CutEnd; offsets: EntryPositions }> {
  const count = segment.lastIndex - segment.firstIndex + 1
  const isKnown = segment.offsets?.count === count
  const offsets = isKnown ? segment.offsets!.compact(0) : yield* offsetsIn(format, segment)
  const end = yield* walkToIndex(format, segment, index, offsets)
  offsets.keep(index - segment.firstIndex + 1)
  return { end, offsets }
}

/** Where the entries of a segment lie, by reading it. */
function* offsetsIn(format: Format, segment: Segment): Walk<EntryPositions> {
  const offsets = new EntryPositions()
  yield* walkOffsets(format, segment, startSegmentScan(format, segment), offsets)
  return offsets
}

/** The end of the log if it ended at `index`: behind the commit that holds it. With where the entries up to it lie. */
export async function endAtIndex(
  fs: FileSystem,
  format: Format,
  { segment, index }: { segment: Segment; index: number },
): Promise<{ end: SegmentEnd; offsets: EntryPositions | undefined }> {
  if (index === segment.lastIndex) return { end: segment.end, offsets: segment.offsets }
  const file = await fs.open(segment.path, 'read')
  try {
    const { end, offsets } = await drive(file, walkToKept(format, segment, index))
    return { end: { ...segment.end, ...end, lastIndex: index }, offsets }
  } finally {
    await file.close()
  }
}

/** A walk over content that must be whole met something else. Callers turn it into a WalError with the range concerned. */
export class ScanFailure extends Error {
  readonly segment: Segment
  readonly stop: ScanStop

  constructor(segment: Segment, stop: ScanStop) {
    super(stop.kind === 'bad' ? stop.reason : stop.kind)
    this.segment = segment
    this.stop = stop
  }
}
