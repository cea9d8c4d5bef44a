import type { LogReader } from '../../core/backend.js'
import { logClosed, WalError } from '../../core/errors.js'
import { checkArgument, rules, show, wrongType } from '../../core/validate.js'
import type { Segment } from '../../segments/model/segment.js'
import type { ScanFailure } from '../../segments/reading/scan.js'

/** Every sentence with which reading, cutting and appending refuse an index. */

/** What of a log decides whether an index can be read. */
export interface Marks {
  readonly name: string
  readonly firstIndex: number
  readonly lastIndex: number
  readonly committedIndex: number
  /** Set when what lies beyond the durable entries is in doubt. */
  readonly failure: WalError | undefined
  readonly isClosed: boolean
}

/** What the wait for a commit that nothing will ever bring rejects with. */
export function unreachableIndex(index: number, log: Pick<LogReader<unknown>, 'status'> & Marks): WalError {
  const { failure, status, name, lastIndex } = log
  if (failure !== undefined) return failure
  if (status === 'closed' || status === 'closing') return logClosed(name)
  const message = `No entry ${index} was accepted; the last one is ${lastIndex}.`
  return new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, lastIndex })
}

/** Throws what truncating a log at an index that it does not have gets. */
export function assertCanTruncate(
  call: string,
  index: number,
  log: Pick<Marks, 'firstIndex' | 'lastIndex'>,
  isWithin: boolean,
): void {
  checkArgument(`${call}()`, 'index', index, rules.number)
  if (Number.isSafeInteger(index) && isWithin) return
  const { firstIndex, lastIndex } = log
  const message = `${call}(${index}) is outside of the log, which has the entries ${firstIndex} to ${lastIndex}.`
  throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, firstIndex, lastIndex })
}

/** Throws where somebody else has appended since the caller looked. */
export function assertExpected(expected: number, lastIndex: number): void {
  if (typeof expected !== 'number') throw wrongType(`expectedLastIndex must be a number, got ${show(expected)}`)
  if (expected === lastIndex) return
  const message = `expectedLastIndex is ${expected}, but the last index is ${lastIndex}. Nothing was accepted.`
  throw new WalError('WAL_WRONG_EXPECTED_INDEX', message, { lastIndex })
}

/** Throws what reading `index` gets when there is no such entry (yet, or any more). */
export function assertReadable(index: number, marks: Marks): void {
  const { firstIndex, committedIndex, isClosed } = marks
  if (!Number.isSafeInteger(index) || index < firstIndex || index > committedIndex || isClosed) refuse(index, marks)
}

function refuse(index: number, { firstIndex, lastIndex, committedIndex, failure, name, isClosed }: Marks): never {
  if (typeof index !== 'number') throw wrongType(`An index must be a number, got ${show(index)}`)
  if (isClosed) throw logClosed(name)
  const range = { index, firstIndex, lastIndex: committedIndex }
  if (!Number.isSafeInteger(index) || index < 1)
    throw outOfRange(`Indexes are integers from 1 on, got ${index}.`, range)
  if (index < firstIndex) throw truncatedBefore(index, firstIndex)
  if (failure !== undefined) throw failure
  if (index <= lastIndex)
    throw outOfRange(`Entry ${index} is accepted, not yet committed. Wait with waitForCommit(${index}).`, range)
  throw outOfRange(`There is no entry ${index}; the last one is ${lastIndex}.`, range)
}

function outOfRange(message: string, range: { index: number; firstIndex: number; lastIndex: number }): WalError {
  return new WalError('WAL_INDEX_OUT_OF_RANGE', message, range)
}

export function truncatedBefore(index: number, firstIndex: number): WalError {
  const message = `Entry ${index} was removed; the first one kept is ${firstIndex}.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index, firstIndex: index, lastIndex: firstIndex - 1 })
}

/** It was there when the reading began. */
export function truncatedAfter(index: number, lastIndex: number): WalError {
  const message = `Entry ${index} was removed by truncateAfter or reset; the last one now is ${lastIndex}.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', index, firstIndex: lastIndex + 1, lastIndex: index })
}

/** What a cursor gets whose entries were removed at the end. */
export function deliveredEntriesTruncated(index: number, lastIndex: number): WalError {
  const message = `This cursor has handed out entries up to ${lastIndex}; those above ${index} were removed.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', firstIndex: index + 1, lastIndex })
}

/** appendSync() finds something under way that only a later turn of the event loop can end. `name`: what messages call the log. */
export function commitInProgress(name: string): WalError {
  const message = `appendSync() cannot wait for what is being written in ${name}: a commit, or what begins or ends a segment. Nothing was accepted. Await drained() and try again, or use append().`
  return new WalError('WAL_BACKPRESSURE', message)
}

/** What a cursor gets that is to begin where the log has nothing. */
export function beginsOutside(
  from: number,
  { firstIndex, lastIndex }: Pick<Marks, 'firstIndex' | 'lastIndex'>,
): WalError {
  return outOfRange(`from is ${from}, but the log has the entries ${firstIndex} to ${lastIndex}.`, {
    index: from,
    firstIndex,
    lastIndex,
  })
}

// ---- what is there and cannot be read

/** What the files say of the log's extent does not fit what they hold. */
export function inNoSegment(directory: string, index: number): WalError {
  const message = `No segment of the log in ${directory} holds entry ${index}, which is within the log's range. See verifyWal.`
  return new WalError('WAL_CORRUPT', message, { kind: 'missing', index, firstIndex: index, lastIndex: index })
}

/** `gap`: the entries that a repair declared lost, `index` among them. */
export function leftOutByRepair(
  index: number,
  { firstIndex, lastIndex, segment }: { firstIndex: number; lastIndex: number; segment: Segment },
): WalError {
  const message = `Entries ${firstIndex} to ${lastIndex} were lost, and a repair left them out. Go on from ${lastIndex + 1}, or read with skipGaps.`
  return new WalError('WAL_CORRUPT', message, { kind: 'gap', segment: segment.path, index, firstIndex, lastIndex })
}

export function segmentDeleted({ path, firstIndex, lastIndex }: Segment, cause: unknown): WalError {
  const message = `${path} is gone, though the log was not told to remove it. Restore the file, or see repairWal.`
  return new WalError('WAL_CORRUPT', message, { kind: 'missing', cause, segment: path, firstIndex, lastIndex })
}

/** Why a walk over a segment's content could not go on to `index`. */
export function unreadable({ segment, stop }: ScanFailure, index: number): WalError {
  if (stop.kind === 'unsupported') {
    const message = `${segment.path} holds an entry of a later version of walrus-wal at offset ${stop.offset}. Update the package.`
    return new WalError('WAL_UNSUPPORTED_VERSION', message, { segment: segment.path, offset: stop.offset, index })
  }
  const offset = stop.kind === 'bad' ? stop.offset : segment.end.offset
  const reason = stop.kind === 'bad' ? stop.reason : 'the file ends before its content does'
  return corruptionAt(segment, { index, offset, reason })
}

export function corruptionAt(
  { path, lastIndex }: Segment,
  { index, offset, reason }: { index: number; offset: number; reason: string },
): WalError {
  const message = `${path}: ${reason} at offset ${offset}. Entries ${index} to ${lastIndex} of this segment cannot be trusted; restore the file, or see verifyWal and repairWal.`
  const where = { segment: path, offset, index, firstIndex: index, lastIndex }
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', ...where })
}
