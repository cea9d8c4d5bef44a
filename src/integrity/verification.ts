import type { Format } from '../codec/record/format.js'
import { WalError } from '../core/errors.js'
import type { Finding, VerifyOptions, VerifyReport } from '../core/types.js'
import { errnoOf, isMissing } from '../file-system/errno.js'
import { ioError } from '../file-system/io-error.js'
import type { FileSystem } from '../file-system/types.js'
import { ContentReader } from '../segments/reading/direct-reader.js'
import { type Target, type Verdict, verifySegment } from './verify-segment.js'

export interface Verification {
  fs: FileSystem
  format: Format
  targets: readonly Target[]
  /** First index of the log. Earlier entries in the first segment are verified but not counted. */
  firstIndex: number
  options: VerifyOptions
  /** Called after each read. Throws to abort the verification. */
  check: () => void
  /** Whether a missing segment was deleted by retention or truncation during the verification. */
  hasLeft: (target: Target) => boolean
}

export interface Verified {
  report: Omit<VerifyReport, 'durationMs'>
  verdicts: Verdict[]
}

/** Verifies the content of the segments, one read window at a time. */
export async function verifyTargets(verification: Verification): Promise<Verified> {
  const { fs, targets, options } = verification
  const total = targets.reduce((sum, { limit }) => sum + limit, 0)
  let before = 0
  let current: Target | undefined
  const reader = new ContentReader(fs, ({ start, length }) => {
    options.signal?.throwIfAborted()
    verification.check()
    const done = before + Math.min(start + length, current?.limit ?? 0)
    options.onProgress?.({ done, total, unit: 'bytes' })
  })
  const findings: Finding[] = []
  const verdicts: Verdict[] = []
  for (const target of targets) {
    current = target
    const outcome = await verifyOne(verification, reader, target)
    before += target.limit
    if (outcome === undefined) continue
    if ('message' in outcome) findings.push(outcome)
    else {
      verdicts.push(outcome)
      findings.push(...outcome.findings)
    }
  }
  const entries = verdicts.reduce((sum, verdict) => sum + entriesFrom(verification.firstIndex, verdict), 0)
  const segments = verdicts.map(({ info }) => info)
  const { bytesRead: bytes, throughPageCache } = reader
  return { report: { ok: isOk(findings), entries, bytes, segments, findings, throughPageCache }, verdicts }
}

/** Counts a segment's intact entries at or after `firstIndex`. */
function entriesFrom(firstIndex: number, { entries, audit }: Verdict): number {
  const below = audit.stretches.map(stretch => Math.min(stretch.lastIndex, firstIndex - 1) - stretch.firstIndex + 1)
  return Math.max(
    0,
    below.reduce((left, count) => left - Math.max(0, count), entries),
  )
}

/** Every finding makes a report not ok, including a gap declared by a repair. */
export function isOk(findings: readonly Finding[]): boolean {
  return findings.length === 0
}

/** Returns a finding if the file is unreadable, or undefined if the log has deleted the segment. */
async function verifyOne(
  { format, hasLeft }: Verification,
  reader: ContentReader,
  target: Target,
): Promise<Verdict | Finding | undefined> {
  let verdict: Verdict
  try {
    verdict = await verifySegment(reader, format, target)
  } catch (error) {
    return isMissing(error) && hasLeft(target) ? undefined : unreadable(target, error)
  }
  const { path, header } = target
  if (verdict.unsupportedAt !== undefined) {
    const message = `${path} has an entry from a newer version of walrus-wal at offset ${verdict.unsupportedAt}. Update the package.`
    throw new WalError('WAL_UNSUPPORTED_VERSION', message, { segment: path, offset: verdict.unsupportedAt })
  }
  if (header.gap !== undefined) verdict.findings.push(declaredGap(path, header.gap))
  return verdict
}

function declaredGap(path: string, gap: { firstIndex: number; lastIndex: number }): Finding {
  const message = `Entries ${gap.firstIndex} to ${gap.lastIndex}, before ${path}, were declared lost by a repair.`
  return { kind: 'gap', segment: path, ...gap, message }
}

function unreadable({ path, header, named }: Target, error: unknown): Finding {
  const { code, message } = error as NodeJS.ErrnoException
  const range = { firstIndex: header.firstIndex, ...(named && { lastIndex: named.lastIndex }) }
  if (code === 'ENOENT') return { kind: 'missing', segment: path, ...range, message: `${path} is missing.` }
  if (code === 'EIO') return { kind: 'corrupt', segment: path, ...range, message: `${path} cannot be read: ${message}` }
  throw errnoOf(error) === 0 ? error : ioError('reading', path, error)
}
