/* The errors of a shipper, with their advice. */
import { reasonOf, WalError } from '../../../common/errors.js'
import { ioError } from '../../../file-system/io-error.js'
import { ScanFailure } from '../../../segments/reading/scan.js'
import type { ShipEvents } from '../types.js'

export function deletedBeforeShipped(
  log: string,
  archive: string,
  { firstIndex, lastIndex }: ShipEvents['gap'][0],
): WalError {
  const message = `Entries ${firstIndex} to ${lastIndex} were deleted from ${log} before they were shipped to ${archive}. Later entries are shipped. See walrus-wal/docs/reference/archive.md#gaps`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index: firstIndex, firstIndex: lastIndex + 1 })
}

export function toWalError(directory: string, cause: unknown): WalError {
  if (cause instanceof ScanFailure) {
    const { segment, stop } = cause
    const offset = stop.kind === 'bad' ? stop.offset : 0
    const message = `Cannot ship ${segment.path}: ${cause.message} at offset ${offset}. Run "walrus-wal verify" for details.`
    return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment: segment.path, offset })
  }
  const error = ioError('shipping', directory, cause)
  return error instanceof WalError
    ? error
    : new WalError('WAL_IO', `Cannot ship ${directory}: ${reasonOf(cause)}`, { cause })
}

/** For a caller who waits for an entry in a gap. */
export function awaitedEntryDeleted(log: string, archive: string, index: number, gapEnd: number): WalError {
  const message = `Entry ${index} was deleted from ${log} before it was shipped to ${archive}. Await shipper.flush() before deleting entries.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', index, firstIndex: gapEnd + 1 })
}

export function failedLog(log: string, shippedIndex: number): WalError {
  const message = `Cannot ship ${log} past index ${shippedIndex}: the log has failed. Reopen it and ship again.`
  return new WalError('WAL_FAILED', message)
}

/** `error` is the public form of `cause`. */
export function firstStartNeedsStore(error: unknown, cause: unknown): WalError {
  const message = `${reasonOf(error)} A log's first start on an archive needs the store, because the log may be a new one in the place of a lost one. Do not accept writes until shipWal() has resolved.`
  return new WalError('WAL_IO', message, { cause })
}
