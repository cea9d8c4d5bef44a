import type { FileSystem } from '../common/backend/file-system.js'
import { entriesText } from '../common/corruption.js'
import { WalError } from '../common/errors.js'
import type { Finding } from '../common/types/reports.js'
import { examineLog } from './examine.js'

/**
 * Adds the affected index range to a WAL_CORRUPT error from openWal(). Recovery stops at the first bad byte without
 * knowing the extent, so this rescans the segment to report the same range as verifyWal() and repairWal().
 */
export async function explainCorruption(fs: FileSystem, directory: string, error: unknown): Promise<unknown> {
  if (!(error instanceof WalError) || error.code !== 'WAL_CORRUPT' || error.segment === undefined) return error
  if (error.kind !== 'missing' && error.kind !== 'corrupt') return error
  try {
    const { report } = await examineLog(fs, directory, {}, error.segment)
    const found = report.findings.find(finding => isSame(finding, error))
    return found === undefined ? error : withIndexRange(error, found)
  } catch {
    // A failed rescan must not hide the original error.
    return error
  }
}

function isSame({ kind, segment, lastIndex }: Finding, error: WalError): boolean {
  return kind === error.kind && segment === error.segment && lastIndex !== undefined
}

function withIndexRange(error: WalError, { firstIndex, lastIndex }: Finding): WalError {
  if (firstIndex === undefined || (firstIndex === error.firstIndex && lastIndex === error.lastIndex)) return error
  const { code, kind, segment, offset, message, cause } = error
  const lost = `Cannot read ${entriesText(firstIndex, lastIndex!)}.`
  return new WalError(code, `${message} ${lost}`, { kind, segment, firstIndex, lastIndex, offset, cause })
}
