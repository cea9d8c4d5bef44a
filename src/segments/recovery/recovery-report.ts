import type { RecoveryReport } from '../../core/types.js'
import type { SegmentFile } from '../model/segment-file.js'
import type { TailFinding } from './tail.js'

/** What an opening that found the log not closed in order has to tell. */
export function reportOf(
  newest: SegmentFile,
  finding: TailFinding,
  copiedEntries: number,
  removedFiles: string[],
): RecoveryReport {
  const { damage } = finding.report
  const report: RecoveryReport = {
    clean: false,
    cutBytes: damage?.bytes ?? 0,
    copiedEntries,
    removedFiles,
    durationMs: 0,
  }
  if (damage !== undefined && damage.bytes > 0) {
    report.cutFromIndex = finding.report.end.lastIndex + 1
    report.cutPath = newest.path
  }
  return report
}
