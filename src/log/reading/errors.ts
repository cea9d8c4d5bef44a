import { logClosed, WalError } from '../../core/errors.js'
import { checkArgument, rules, show, wrongType } from '../../core/validate.js'
import type { Segment } from '../../segments/model/segment.js'
import type { ScanFailure } from '../../segments/reading/scan.js'

/** The log state that determines whether an index is readable. */
export interface LogBounds {
  readonly name: string
  readonly firstIndex: number
  readonly lastIndex: number
  readonly committedIndex: number
  /** Set once the log has failed. The state of entries after the durable index is then unknown. */
  readonly failure: WalError | undefined
  readonly isClosed: boolean
}

/** Throws if `index` is not a valid truncation point. */
export function assertCanTruncate(
  call: string,
  index: number,
  log: Pick<LogBounds, 'firstIndex' | 'lastIndex'>,
  isWithin: boolean,
): void {
  checkArgument(`${call}()`, 'index', index, rules.number)
  if (Number.isSafeInteger(index) && isWithin) return
  const { firstIndex, lastIndex } = log
  const message = `${call}(${index}) is out of range: ${describeRange(log)}.`
  throw new WalError('WAL_INDEX_OUT_OF_RANGE', message, { index, firstIndex, lastIndex })
}

/** Checks the `expectedLastIndex` condition of an append. */
export function assertExpected(expected: number, lastIndex: number): void {
  if (typeof expected !== 'number') throw wrongType(`expectedLastIndex must be a number, got ${show(expected)}`)
  if (expected === lastIndex) return
  const message = `expectedLastIndex is ${expected}, but the last index is ${lastIndex}. Nothing was appended.`
  throw new WalError('WAL_WRONG_EXPECTED_INDEX', message, { lastIndex })
}

/** Throws unless the log is open and `index` is a committed, retained entry. */
export function assertReadable(index: number, bounds: LogBounds): void {
  const { firstIndex, committedIndex, isClosed } = bounds
  if (!Number.isSafeInteger(index) || index < firstIndex || index > committedIndex || isClosed)
    throwUnreadable(index, bounds)
}

function throwUnreadable(
  index: number,
  { firstIndex, lastIndex, committedIndex, failure, name, isClosed }: LogBounds,
): never {
  if (typeof index !== 'number') throw wrongType(`An index must be a number, got ${show(index)}`)
  if (isClosed) throw logClosed(name)
  const range = { index, firstIndex, lastIndex: committedIndex }
  if (!Number.isSafeInteger(index) || index < 1)
    throw outOfRange(`An index must be a positive integer, got ${index}.`, range)
  if (index < firstIndex) throw truncatedBefore(index, firstIndex)
  if (failure !== undefined) throw failure
  if (index <= lastIndex)
    throw outOfRange(`Entry ${index} is not yet committed. Await waitForCommit(${index}) before reading it.`, range)
  throw outOfRange(`Entry ${index} does not exist: ${describeRange({ firstIndex, lastIndex })}.`, range)
}

function describeRange({ firstIndex, lastIndex }: Pick<LogBounds, 'firstIndex' | 'lastIndex'>): string {
  if (lastIndex < firstIndex) return `the log is empty and its next index is ${firstIndex}`
  return `the log contains entries ${firstIndex} to ${lastIndex}`
}

function outOfRange(message: string, range: { index: number; firstIndex: number; lastIndex: number }): WalError {
  return new WalError('WAL_INDEX_OUT_OF_RANGE', message, range)
}

export function truncatedBefore(index: number, firstIndex: number): WalError {
  const message = `Entry ${index} was removed by retention or truncation. The first index is now ${firstIndex}.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index, firstIndex: index, lastIndex: firstIndex - 1 })
}

/** The error for an entry that was truncated while it was being read. */
export function truncatedAfter(index: number, lastIndex: number): WalError {
  const message = `Entry ${index} was removed by truncateAfter() or reset(). The last index is now ${lastIndex}.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', index, firstIndex: lastIndex + 1, lastIndex: index })
}

export function deliveredEntriesTruncated(index: number, lastIndex: number): WalError {
  const message = `The log was truncated after entry ${index}, but this reader has already received entries up to ${lastIndex}. Discard those entries and start a new reader.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', firstIndex: index + 1, lastIndex })
}

export function commitInProgress(name: string): WalError {
  const message = `appendSync() cannot run while a commit or rotation is in progress in ${name}. The entry was not appended. Await drained() and retry, or use append().`
  return new WalError('WAL_BACKPRESSURE', message)
}

export function startOutOfRange(
  from: number,
  { firstIndex, lastIndex }: Pick<LogBounds, 'firstIndex' | 'lastIndex'>,
): WalError {
  return outOfRange(`Cannot read from index ${from}: ${describeRange({ firstIndex, lastIndex })}.`, {
    index: from,
    firstIndex,
    lastIndex,
  })
}

// ---- corruption

export function missingSegment(directory: string, index: number): WalError {
  const message = `Entry ${index} is within the range of the log in ${directory}, but no segment contains it. Run "walrus verify" for details.`
  return new WalError('WAL_CORRUPT', message, { kind: 'missing', index, firstIndex: index, lastIndex: index })
}

/** The error for an index inside a gap that a repair recorded. */
export function entryInGap(
  index: number,
  { firstIndex, lastIndex, segment }: { firstIndex: number; lastIndex: number; segment: Segment },
): WalError {
  const message = `Entries ${firstIndex} to ${lastIndex} were lost and a repair recorded them as a gap. Continue from ${lastIndex + 1}, or read with skipGaps.`
  return new WalError('WAL_CORRUPT', message, { kind: 'gap', segment: segment.path, index, firstIndex, lastIndex })
}

export function segmentDeleted({ path, firstIndex, lastIndex }: Segment, cause: unknown): WalError {
  const message = `Segment ${path} was deleted or moved by another program. Restore the file, or run "walrus repair".`
  return new WalError('WAL_CORRUPT', message, { kind: 'missing', cause, segment: path, firstIndex, lastIndex })
}

/** Converts a scan that failed before reaching `index` into a public error. */
export function unreadable({ segment, stop }: ScanFailure, index: number): WalError {
  if (stop.kind === 'unsupported') {
    const message = `${segment.path} contains an entry at offset ${stop.offset} that was written by a newer version of walrus-wal. Update the package.`
    return new WalError('WAL_UNSUPPORTED_VERSION', message, { segment: segment.path, offset: stop.offset, index })
  }
  const offset = stop.kind === 'bad' ? stop.offset : segment.end.offset
  const reason = stop.kind === 'bad' ? stop.reason : 'unexpected end of file'
  return corruptionAt(segment, { index, offset, reason })
}

export function corruptionAt(
  { path, lastIndex }: Segment,
  { index, offset, reason }: { index: number; offset: number; reason: string },
): WalError {
  const message = `Corrupt segment ${path}: ${reason} at offset ${offset}. Entries ${index} to ${lastIndex} may be affected. Restore the file, or run "walrus verify" and "walrus repair".`
  const where = { segment: path, offset, index, firstIndex: index, lastIndex }
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', ...where })
}
