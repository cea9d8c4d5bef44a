import type { FileSystem } from '../common/backend/file-system.js'
import type { VerifyOptions } from '../common/types/reports.js'
import { type Lineage, traceLineage } from './lineage.js'
import { linkFindings } from './lost-range.js'
import { type Survey, surveyLog } from './survey.js'
import { listTargets } from './targets.js'
import { type VerificationResult, verifyTargets } from './verification.js'

/** One full pass over a log's files. The report also has findings about the manifest, the headers and the chain. */
export interface LogExamination extends VerificationResult {
  survey: Survey
  lineage: Lineage
}

/**
 * Checks the metadata, segment chain and content of a log without opening it. If `segment` is set, reads only the
 * content of that segment and of segments that precede a missing one.
 */
export async function examineLog(
  fs: FileSystem,
  directory: string,
  options: VerifyOptions,
  segment?: string,
): Promise<LogExamination> {
  const survey = await surveyLog(fs, directory)
  const lineage = traceLineage(survey)
  const read = new Set([segment, ...lineage.problems.map(({ follows }) => follows?.path)])
  const { report, results } = await verifyTargets({
    fs,
    format: survey.format,
    targets: listTargets(survey, lineage).filter(({ path }) => segment === undefined || read.has(path)),
    firstIndex: lineage.firstIndex,
    options,
    check: () => undefined,
    wasDeleted: () => false,
  })
  const findings = [...linkFindings(survey, lineage, results), ...report.findings]
  return { survey, lineage, report: { ...report, findings, ok: findings.length === 0 }, results }
}
