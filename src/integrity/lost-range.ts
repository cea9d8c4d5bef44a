import { entriesText } from '../common/corruption.js'
import type { Finding } from '../common/types/reports.js'
import type { LinkFinding } from '../segments/catalog/links.js'
import type { Lineage } from './lineage.js'
import type { Survey } from './survey.js'
import type { SegmentResult } from './verify-segment.js'

/**
 * Adds index ranges to the findings about the chain. A missing segment starts after its predecessor's last entry, which
 * is known only after the content scan. A segment with an unreadable header is reported once, as corrupt.
 */
export function linkFindings(survey: Survey, { problems }: Lineage, results: readonly SegmentResult[]): Finding[] {
  const headerless = new Map(survey.headerless.map(file => [file.id, file.path]))
  const ranged = problems.map(problem => ({ note: problem, finding: withRange(survey, problem, results) }))
  const explained = new Map<string, Finding>()
  for (const { note: problem, finding } of ranged) {
    const path = problem.missingId === undefined ? undefined : headerless.get(problem.missingId)
    if (path !== undefined) explained.set(path, finding)
  }
  const others = ranged.map(({ finding }) => finding).filter(finding => ![...explained.values()].includes(finding))
  return [...survey.findings.map(finding => headerFinding(finding, explained)), ...others]
}

function headerFinding(finding: Finding, explained: ReadonlyMap<string, Finding>): Finding {
  const range = finding.kind === 'corrupt' && finding.segment !== undefined ? explained.get(finding.segment) : undefined
  if (range?.lastIndex === undefined) return finding
  // Prefer the first index from the file name.
  const firstIndex = finding.firstIndex ?? range.firstIndex!
  return range.lastIndex < firstIndex ? finding : { ...finding, firstIndex, lastIndex: range.lastIndex }
}

function withRange(survey: Survey, { finding, follows }: LinkFinding, results: readonly SegmentResult[]): Finding {
  const before = results.find(({ target }) => target.path === follows?.path)
  if (before === undefined) return finding
  const firstIndex = before.info.lastIndex + 1
  const knownEnd = finding.lastIndex
  const lastIndex = knownEnd ?? lastKnown(survey)
  if (lastIndex < firstIndex) {
    const { firstIndex: _, lastIndex: __, message, ...rest } = finding
    return { ...rest, message: `${message} An unknown number of entries starting at index ${firstIndex} may be lost.` }
  }
  const isLowerBound = knownEnd === undefined && !survey.manifest.closed
  const lost = `The log lacks ${entriesText(firstIndex, lastIndex)}${isLowerBound ? ' at least' : ''}.`
  return { ...finding, firstIndex, lastIndex, message: `${finding.message} ${lost}` }
}

/** The highest durable index according to the manifest and the watermark. This is a lower bound. */
function lastKnown({ manifest, watermark, isManifestRebuilt }: Survey): number {
  return Math.max(isManifestRebuilt ? 0 : manifest.recoveryPoint.index, watermark?.index ?? 0)
}
