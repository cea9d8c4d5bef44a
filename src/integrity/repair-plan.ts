import type { SegmentHeader } from '../codec/record/format.js'
import { sizes } from '../common/tuning.js'
import type { Finding, RepairReport } from '../common/types/reports.js'
import type { Corruption } from '../segments/reading/audit.js'
import { maximum } from '../util/arrays.js'
import type { Lineage } from './lineage.js'
import type { Survey } from './survey.js'
import type { SegmentResult } from './verify-segment.js'

/** A byte range to copy: intact commits, or a corrupt range to search for individual intact entries. */
export interface Source {
  kind: 'commits' | 'entries'
  path: string
  /** Undefined if the segment header is unreadable. */
  header: SegmentHeader | undefined
  maxEntryBytes: number
  offset: number
  end: number
  /** Bounds of the indexes that the range can contain. */
  firstIndex: number
  lastIndex: number
}

export interface RepairPlan {
  /** Sorted by index. */
  sources: Source[]
  firstIndex: number
  /** The highest index known to have existed. */
  lastIndex: number
}

const DEFAULT_MAX_ENTRY_BYTES = 16 << 20

/** Selects the byte ranges to copy into the repaired log. */
export function planRepair(
  { survey, lineage, results }: { survey: Survey; lineage: Lineage; results: readonly SegmentResult[] },
  findings: readonly Finding[],
  strategy: RepairReport['strategy'],
): RepairPlan {
  const commits = results.flatMap(intactSources)
  const { firstIndex } = lineage
  const known = [...commits, ...findings.filter(({ kind }) => kind !== 'torn')].map(({ lastIndex }) => lastIndex ?? 0)
  const lastIndex = maximum([firstIndex - 1, ...known])
  if (strategy === 'truncate-at-damage')
    return { sources: beforeFirstCorruption(commits, firstIndex), firstIndex, lastIndex }
  const corrupt = [...results.flatMap(corruptSources), ...headerless(survey, results, lastIndex)]
  const sources = [...commits, ...corrupt].sort((a, b) => a.firstIndex - b.firstIndex || a.lastIndex - b.lastIndex)
  return { sources, firstIndex, lastIndex }
}

function intactSources({ target, audit, info }: SegmentResult): Source[] {
  const { path, header } = target
  return (
    audit.intactRuns
      // A run can consist of producer records after the last entry.
      .filter(({ firstIndex, offset }) => firstIndex <= info.lastIndex + 1 && offset < info.bytes)
      .map(({ offset, end, firstIndex, lastIndex }) => ({
        ...({ kind: 'commits', path, header, maxEntryBytes: header.maxEntryBytes, offset, end, firstIndex } as const),
        lastIndex: Math.min(lastIndex, info.lastIndex),
      }))
  )
}

/** Corrupt ranges within durable data. A torn write was never durable and is discarded, as in recovery. */
function corruptSources({ target, audit, torn }: SegmentResult): Source[] {
  const { path, header, knownEnd, proven } = target
  const known = knownEnd?.lastIndex ?? Math.max(proven.lastIndex, audit.lastIndexSeen)
  const isLost = (corruption: Corruption) => torn === undefined || corruption.offset < torn.offset
  return audit.corruptions.filter(isLost).map(({ offset, end, firstIndex, lastIndex }) => ({
    ...({ kind: 'entries', path, header, maxEntryBytes: header.maxEntryBytes, offset, firstIndex } as const),
    // Trailing zeros may be payload or padding of the last entry.
    end: lastIndex === undefined ? target.limit : end,
    lastIndex: lastIndex ?? (knownEnd === undefined ? Math.max(known, firstIndex + sizes.maxLostEntries) : known),
  }))
}

/** Entries in a segment with an unreadable header can still be identified by their checksums. */
function headerless(survey: Survey, results: readonly SegmentResult[], knownLastIndex: number): Source[] {
  return survey.headerless.map(({ path, id, firstIndex, fileBytes }) => {
    const successor = results.find(({ target }) => target.header.predecessor?.id === id)?.target.header.predecessor
    const limits = results.map(({ target }) => target.header.maxEntryBytes)
    return {
      ...({ kind: 'entries', path, header: undefined, offset: 0, firstIndex } as const),
      maxEntryBytes: maximum([DEFAULT_MAX_ENTRY_BYTES, ...limits]),
      end: successor?.endOffset ?? fileBytes,
      lastIndex: successor?.lastIndex ?? Math.max(knownLastIndex, firstIndex + sizes.maxLostEntries),
    }
  })
}

/** Returns the ranges before the first missing index. Gaps declared by an earlier repair do not count as missing. */
function beforeFirstCorruption(commits: readonly Source[], firstIndex: number): Source[] {
  let next = firstIndex
  const kept: Source[] = []
  for (const source of [...commits].sort((a, b) => a.firstIndex - b.firstIndex)) {
    const gap = source.header?.gap
    if (gap !== undefined && gap.firstIndex <= next && source.firstIndex === gap.lastIndex + 1)
      next = Math.max(next, source.firstIndex)
    if (source.firstIndex > next) break
    kept.push(source)
    next = Math.max(next, source.lastIndex + 1)
  }
  return kept
}
