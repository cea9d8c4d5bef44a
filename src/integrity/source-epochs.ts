import type { Epoch, Format } from '../codec/record/format.js'
import type { FileSystem } from '../common/backend/file-system.js'
import { survivingIndex } from '../common/position.js'
import { mergeEpochs } from '../segments/model/epoch.js'
import { readEpochs } from '../segments/reading/epoch-records.js'
import { maximum } from '../util/arrays.js'
import { tryGet } from '../util/try-get.js'
import type { LogExamination } from './examine.js'
import type { RepairPlan } from './repair-plan.js'
import type { SegmentResult } from './verify-segment.js'

/** Collects the epochs of a corrupt log from all intact headers and records, oldest first. */
export function collectEpochs(fs: FileSystem, { survey, lineage, results }: LogExamination): Epoch[] {
  const { manifest, format, watermark } = survey
  const linked = lineage.links.flatMap(({ file: { header } }) => [header.epochBefore ?? header.epoch, header.epoch])
  const recorded = results.flatMap(result => readSegmentEpochs(fs, format, result))
  return mergeEpochs(linked, recorded, watermark === undefined ? [] : [watermark.epoch], manifest.epochs)
}

/** Unreadable epoch records are skipped. Positions in those epochs are later reported as lost. */
function readSegmentEpochs(
  fs: FileSystem,
  format: Format,
  { target: { path, header }, audit }: SegmentResult,
): Epoch[] {
  const { endOffset: offset, epochOffset } = audit
  return tryGet(() => readEpochs(fs, format, [{ path, header, end: { offset, epochOffset } }])) ?? []
}

/**
 * Removes from the plan entries that truncateAfter() had discarded. The next segment's header normally records the
 * truncation. If that segment is lost, the start of any newer epoch gives the same bound. Corrupt segments are left
 * alone because their own epochs are uncertain.
 */
export function withoutTruncatedEntries(
  plan: RepairPlan,
  epochs: readonly Epoch[],
  { fs, examined }: { fs: FileSystem; examined: LogExamination },
): RepairPlan {
  const ends = new Map<string, number>()
  for (const result of examined.results) {
    const { target, audit } = result
    const own = readSegmentEpochs(fs, examined.survey.format, result).map(({ counter }) => counter)
    if (target.knownEnd !== undefined || audit.corruptions.length > 0 || own.length === 0) continue
    ends.set(target.path, survivingIndex({ counter: maximum(own) }, epochs))
  }
  const sources = plan.sources
    .map(source => ({ ...source, lastIndex: Math.min(source.lastIndex, ends.get(source.path) ?? source.lastIndex) }))
    .filter(({ kind, firstIndex, lastIndex }) => lastIndex >= firstIndex - (kind === 'commits' ? 1 : 0))
  return { ...plan, sources }
}
