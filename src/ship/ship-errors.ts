import { WalError } from '../core/errors.js'
import type { ScanFailure } from '../segments/reading/scan.js'

/** Why a shipper has ended, in words. */

export function shipperClosed(directory: string): WalError {
  return new WalError('WAL_CLOSED', `The shipper of ${directory} is closed.`)
}

export function closedLate(directory: string, timeoutMs: number): WalError {
  const message = `The store did not take within ${timeoutMs} ms what was left to ship of ${directory}. The shipper is closed; the next one goes on where it was.`
  return new WalError('WAL_TIMEOUT', message)
}

export function otherLog(store: string, archived: string, logId: string): WalError {
  const message = `The archive in ${store} is of the log ${archived}, and this one is ${logId}. Give each log an archive of its own: another prefix, or another directory.`
  return new WalError('WAL_MISMATCH', message)
}

export function heldTooLong(
  directory: string,
  firstIndex: number,
  { heldBytes, most }: { heldBytes: number; most: number },
): WalError {
  const message = `Retention of ${directory} held back ${heldBytes} bytes for the archive, and ${most} are allowed. The shipper has stopped, and the log goes on; a new shipper ships what is left, from entry ${firstIndex} on if it is still there.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', firstIndex })
}

export function damagedHere({ segment, message, stop }: ScanFailure): WalError {
  const offset = stop.kind === 'bad' ? stop.offset : 0
  const text = `${segment.path}: ${message} at offset ${offset}, so it is not shipped: rotten bytes must not become the copy. See verifyWal and repairWal.`
  return new WalError('WAL_CORRUPT', text, { kind: 'corrupt', segment: segment.path, offset })
}
