import { logClosed, WalError } from '../common/errors.js'
import { checkArgument, rules, show, wrongType } from '../common/validate.js'

/** The log state that determines whether an index is readable. */
export interface LogBounds {
  readonly name: string
  readonly firstIndex: number
  readonly lastIndex: number
  readonly committedIndex: number
  /** Set once the log has failed. The state of entries after the durable index is then unknown. */
  readonly failure: WalError | undefined
  /** See `LogReader`. */
  readonly endAtFailure?: number
  /** Set by close(): in a file writer after the last commit, and in any other log at once. */
  readonly refusesReads: boolean
}

type Acknowledged = Pick<LogBounds, 'committedIndex' | 'endAtFailure' | 'failure'>

/**
 * The end of a read that promises every acknowledged entry. A failed log cannot deliver those after `committedIndex`, but the
 * next open may find them. So the read must reject there, because a normal end would say that they do not exist.
 */
export function acknowledgedIndex({ committedIndex, endAtFailure = 0 }: Acknowledged): number {
  return Math.max(committedIndex, endAtFailure)
}

/** For an answer that depends on every acknowledged entry. Throws the log's failure if that has made some unreadable. */
export function assertHasAcknowledged(log: Acknowledged): void {
  if (acknowledgedIndex(log) > log.committedIndex) throw log.failure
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
  const { firstIndex, committedIndex, refusesReads } = bounds
  if (!Number.isSafeInteger(index) || index < firstIndex || index > committedIndex || refusesReads)
    throwUnreadable(index, bounds)
}

function throwUnreadable(
  index: number,
  { firstIndex, lastIndex, committedIndex, failure, name, refusesReads }: LogBounds,
): never {
  if (typeof index !== 'number') throw wrongType(`An index must be a number, got ${show(index)}`)
  if (refusesReads) throw logClosed(name)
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

/** The error for a read that would lack both the entries from `index` on and an append that may replace them. */
export function replacedDuringRead(index: number, firstIndex: number): WalError {
  const message = `The entries before ${firstIndex} were truncated during this read, which ends before the newer entries that may replace them. Discard what was read, and read again up to the current end. If that keeps failing, call truncateBefore() less often.`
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

export function endTruncated(index: number, to: number): WalError {
  const message = `The log was truncated after entry ${index}, before this tail had reached entry ${to} (option 'to'). That index may now belong to another entry. Choose 'to' again, and start a new reader.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'after', firstIndex: index + 1, lastIndex: to })
}

export function truncationInProgress(name: string): WalError {
  const message = `truncateAfter() or reset() is running in ${name}. This call had no effect. Await drained(), and check lastIndex before you retry.`
  return new WalError('WAL_BACKPRESSURE', message)
}

/** A failed log ends at its durable index, but the next open may find later entries. So it never calls them missing. */
export function startOutOfRange(
  from: number,
  { firstIndex, lastIndex, failure }: Pick<LogBounds, 'firstIndex' | 'lastIndex' | 'failure'>,
): WalError {
  if (failure !== undefined && from > lastIndex) return failure
  return outOfRange(`Cannot read from index ${from}: ${describeRange({ firstIndex, lastIndex })}.`, {
    index: from,
    firstIndex,
    lastIndex,
  })
}

/**
 * For calls that promise every acknowledged entry. Throws WAL_IO if `log` is a follower that hides the last entries of a
 * crashed writer. A call that ends at the index `to` may not need them.
 */
export function assertNoneHidden(log: FollowedLog, to = Infinity): void {
  const { unconfirmedEntries = 0 } = log.stats()
  if (unconfirmedEntries === 0 || to <= log.lastIndex) return
  throw new WalError('WAL_IO', describeHidden(unconfirmedEntries), { index: log.lastIndex + 1 })
}

interface FollowedLog {
  readonly lastIndex: number
  stats(): { unconfirmedEntries?: number }
}

export function describeHidden(count: number): string {
  const entries = count === 1 ? '1 entry' : `${count} entries`
  return `The last ${entries} of the crashed writer cannot be proven durable on this file system. Open the log for writing to recover it, then try again.`
}

export function wrongVersion(key: string, expected: number, actual: number): WalError {
  const message = `Expected key '${key}' at version ${expected}, but it is at version ${actual}. Nothing was appended. Reload the key, and retry unless it already has this change.`
  return new WalError('WAL_WRONG_EXPECTED_VERSION', message, { key, expected, actual })
}
