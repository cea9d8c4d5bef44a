import { entriesText, REPAIR_ADVICE } from '../../common/corruption.js'
import { WalError } from '../../common/errors.js'
import type { Segment } from '../../segments/model/segment.js'
import type { ScanFailure } from '../../segments/reading/scan.js'
import type { ClosedLog } from './closed-log.js'

export function missingSegment(directory: string, index: number): WalError {
  const message = `Entry ${index} is within the range of the log in ${directory}, but no segment contains it. Run "walrus-wal verify" for details.`
  return new WalError('WAL_CORRUPT', message, { kind: 'missing', index, firstIndex: index, lastIndex: index })
}

/** The error for an index inside a gap that a repair recorded. */
export function entryInGap(
  index: number,
  { firstIndex, lastIndex, segment }: { firstIndex: number; lastIndex: number; segment: Segment },
): WalError {
  const message = `A repair recorded the loss of ${entriesText(firstIndex, lastIndex)} as a gap. Continue from ${lastIndex + 1}, or read with skipGaps.`
  return new WalError('WAL_CORRUPT', message, { kind: 'gap', segment: segment.path, index, firstIndex, lastIndex })
}

export function segmentDeleted({ path, firstIndex, lastIndex }: Segment, cause: unknown): WalError {
  const message = `Segment ${path} was deleted or moved by another program. If it was moved, move it back. ${REPAIR_ADVICE}`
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
  const message = `Corrupt segment ${path}: ${reason} at offset ${offset}. This may affect ${entriesText(index, lastIndex)}. ${REPAIR_ADVICE}`
  const where = { segment: path, offset, index, firstIndex: index, lastIndex }
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', ...where })
}

/** A tail that went on after close() has found its entries changed, or could not read them because of `cause`. */
export function tailCannotFinish({ directory, committedIndex }: ClosedLog, index: number, cause?: unknown): WalError {
  const reason = cause === undefined ? 'another writer has deleted, truncated or erased entries' : 'a read has failed'
  const message = `The log in ${directory} is closed. The tail cannot deliver entries ${index} to ${committedIndex}, because ${reason} since. Await the tail before you open the log again or remove it.`
  return new WalError('WAL_CLOSED', message, cause === undefined ? { index } : { index, cause })
}
