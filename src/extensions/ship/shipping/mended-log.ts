/*
 * Shipping past damage
 *
 * A shipper follows a log by its headers, and proves that it continues the archive by its last shipped commit. Damage
 * there would keep it from uploading the newest entries, although the archive has everything that is damaged.
 *
 * So `ship --once` reads such a log through a file system in which the damaged segments have the archive's bytes, as far
 * as those go. These stand-ins are temporary, and the log's files are never changed.
 *
 * Each commit's CRC covers the one before it, and each header has the last CRC of the previous segment. So if the mended
 * log passes verification, its own bytes continue the archive's. The shipper then makes all of its usual checks too.
 *
 * A stub has the checksum of its entry, however, and a disk snapshot can have entries that the owner went on to erase. So a
 * log borrows a stub only if it must have the reason too: a deletion that is shipped, or a truncation in its own manifest.
 *
 * The archive cannot tell where the log ended. A clean shutdown records that in the manifest. After a crash, the watermark
 * can be stale, so only the end of the newest segment shows it. If that is lost, the command fails.
 */

import type { File, FileSystem } from '../../../common/backend/file-system.js'
import { CORRUPTION_RUNBOOK } from '../../../common/corruption.js'
import { WalError } from '../../../common/errors.js'
import { sizes } from '../../../common/tuning.js'
import type { Finding, SegmentInfo } from '../../../common/types/reports.js'
import { ignoreMissing } from '../../../file-system/errno.js'
import { currentLockOwner, mayBeAlive } from '../../../file-system/lock/owner.js'
import type { BadBlocks } from '../../../integrity/bad-blocks.js'
import { examineLog, type LogExamination } from '../../../integrity/examine.js'
import { claimsOf } from '../../../segments/catalog/chain.js'
import { LOCK_NAME, segmentName } from '../../../segments/model/name.js'
import { endOfData } from '../../../segments/reading/audit.js'
import { openSegment } from '../../../segments/reading/open-segment.js'
import { readWindow, runWalk } from '../../../segments/reading/window.js'
import { maximum } from '../../../util/arrays.js'
import { withClosing } from '../../../util/promises.js'
import type { Archive, ObjectRef } from '../archive/archive.js'
import { isRestorable } from '../archive/object.js'
import { ownerIdOf } from '../archive/ownership.js'
import { isContiguous, type Plan, type PlannedSegment, planRestore, truncatedBefore } from '../archive/plan.js'
import type { StandIns } from './stand-ins.js'

/** A log that may be damaged. It is read through `badBlocks.fs`. */
export interface DamagedLog {
  badBlocks: BadBlocks
  directory: string
  signal: AbortSignal
}

/** An archive's name, and the last entry that it has. */
interface ArchiveEnd {
  name: string
  lastIndex: number
}

/**
 * Fills `standIns`, so that the log is intact in their file system. Returns false if no segment is damaged, or if the log
 * does not own the archive.
 *
 * @throws WAL_CORRUPT if the manifest is lost or the archive may lack something that is damaged, WAL_IO if the volume is
 * down.
 */
export async function mendLog(log: DamagedLog, standIns: StandIns, openArchive: () => Archive): Promise<boolean> {
  const { badBlocks, directory, signal } = log
  const { fs } = badBlocks
  const examined = await examineLog(fs, directory, { signal })
  await badBlocks.confirm()
  if (examined.survey.isManifestRebuilt) throw noManifestError(log)
  if (!examined.report.findings.some(isDamage)) return false

  // The store's timeout runs from here on, so all downloads come before the next read of a failing disk.
  const archive = openArchive()
  await archive.refresh()
  const archived = await archive.withRetry(() => downloadDamaged(archive, examined, standIns))
  if (archived === undefined) return false
  if (archived.lastDamaged !== undefined) await appendOwnBytes(log, standIns, archived.lastDamaged, examined)

  const { findings, segments } = (await examineLog(standIns.fs, directory, { signal })).report
  const damage = findings.filter(isDamage)
  const newest = segments.at(-1)!
  const isEndLost = damage.length === 0 && !examined.survey.manifest.closed && !(await hasOwnEnd(fs, standIns, newest))
  await badBlocks.confirm()
  if (damage.length > 0) throw await unshippedError(log, archived, damage)
  if (isEndLost) throw unknownEndError(log, archived, newest.path)
  return true
}

/**
 * Rejects with WAL_CORRUPT if the newest segment, at `path` in `fs`, may have damaged entries that were not shipped. Power
 * loss can set the watermark back, and a follower then takes the first damage after it for the end of the log.
 */
export async function checkEnd(log: DamagedLog, fs: FileSystem, path: string, shipped: ArchiveEnd): Promise<void> {
  const { badBlocks, directory, signal } = log
  const { results } = await examineLog(fs, directory, { signal }, path)
  await badBlocks.confirm()
  const { findings = [] } = results.find(({ target }) => target.path === path) ?? {}
  const damage = findings.filter(finding => isDamage(finding) && (finding.lastIndex ?? 0) > shipped.lastIndex)
  if (damage.length > 0) throw await unshippedError(log, shipped, damage)
  if (badBlocks.hidesEnd(findings)) throw unknownEndError(log, shipped, path)
}

/** A torn write was never durable, a gap is the result of a repair, and one slot of the manifest is enough. */
function isDamage({ kind }: Finding): boolean {
  return kind !== 'torn' && kind !== 'gap' && kind !== 'manifest'
}

type Archived = Pick<Plan, 'segments' | 'lastIndex'>

const NOTHING: Archived = { segments: [], lastIndex: 0 }

/** Each attempt plans again, because an object can turn out to be compacted, pruned or corrupt. */
async function downloadDamaged(
  archive: Archive,
  examined: LogExamination,
  standIns: StandIns,
): Promise<(ArchiveEnd & { lastDamaged: PlannedSegment | undefined }) | undefined> {
  const plan = await planOfOwner(archive, examined)
  if (plan === undefined) return undefined
  const damaged = damagedSegments(plan, examined)

  standIns.clear()
  // A compacted object can have thousands of consecutive extents.
  let current: { object: ObjectRef; payload: Buffer } | undefined
  for (const planned of damaged) {
    standIns.start(pathOf(examined.survey.directory, planned))
    for (const { object, payloadOffset, start, end } of planned.extents) {
      if (current?.object !== object) current = { object, payload: (await archive.read(object, 'all')).payload }
      await standIns.append(current.payload.subarray(payloadOffset, payloadOffset + end.offset - start))
    }
    standIns.truncate(planned.offset)
  }
  return { name: archive.name, lastIndex: plan.lastIndex, lastDamaged: damaged.at(-1) }
}

async function planOfOwner(archive: Archive, { survey }: LogExamination): Promise<Archived | undefined> {
  const newest = archive.objects.at(-1)
  if (newest === undefined) return NOTHING
  if (!archive.isReadable(newest)) return undefined
  const { header } = await archive.read(newest)
  if (header.ownerId !== ownerIdOf(survey.manifest)) return undefined

  const point = await archive.ownersPoint(header)
  if (point === undefined) return NOTHING

  // A segment with unshipped stubs lends only its shipped part.
  const shipped = await archive.findPoint(header.last, 'backward', isRestorable)
  const unshipped = await archive.extents((shipped?.sequence ?? 0) + 1, header.last)
  const withStubs = unshipped.filter(({ stubsBefore }) => stubsBefore !== undefined)
  const erased = new Set(withStubs.map(({ segment }) => segment.salt))
  const shippedPlan = shipped === undefined ? NOTHING : await planRestore(archive, shipped)
  const segments = (await planRestore(archive, point)).segments.map(planned => {
    const { salt } = planned.segment
    if (!erased.has(salt)) return planned
    return shippedPlan.segments.find(({ segment }) => segment.salt === salt) ?? { ...planned, extents: [] }
  })
  // The errors say where a restore would end.
  return { segments, lastIndex: shipped?.end.lastIndex ?? 0 }
}

/** The segments that the log needs and does not have intact, and of which the archive has all that it was sent. */
function damagedSegments({ segments }: Archived, { survey, results }: LogExamination): PlannedSegment[] {
  const { directory, manifest, watermark } = survey
  const intact = new Set(results.filter(({ findings }) => !findings.some(isDamage)).map(({ target }) => target.path))
  const newestId = Math.max(manifest.newestId, watermark?.segmentId ?? 0)

  return segments.filter((planned, slot) => {
    const { segment, extents, offset } = planned
    if (truncatedBefore(extents) > manifest.firstIndex) return false
    const isDeleted = (segments[slot + 1]?.segment.lowestIndex ?? Infinity) <= manifest.firstIndex
    const isComplete = isContiguous(extents) && (extents.at(-1)?.end.offset ?? 0) >= offset
    return !isDeleted && segment.id <= newestId && isComplete && !intact.has(pathOf(directory, planned))
  })
}

/** Continues the last stand-in with the bytes that only the log has. The archive has all of the earlier ones. */
async function appendOwnBytes(
  { badBlocks, directory, signal }: DamagedLog,
  standIns: StandIns,
  planned: PlannedSegment,
  examined: LogExamination,
): Promise<void> {
  const file = await openSegment(badBlocks.fs, pathOf(directory, planned)).catch(ignoreMissing)
  try {
    const archivedEnd = Math.min(planned.offset, await ownEnd(planned, file, examined))
    standIns.truncate(archivedEnd)
    if (file === undefined) return
    const size = await file.size()
    for (let offset = archivedEnd; offset < size; offset += sizes.windowBytes) {
      signal.throwIfAborted()
      await standIns.append(await readBytes(file, offset, sizes.windowBytes))
    }
  } finally {
    await file?.close()
  }
}

/**
 * How far this copy of the log is known to have had a segment. An older copy, such as a disk snapshot, must not get the
 * commits that it lacks, or it would pass for the log that has shipped them. The next header limits a sealed segment.
 */
async function ownEnd({ segment }: PlannedSegment, file: File | undefined, { survey }: LogExamination) {
  const { manifest, watermark } = survey
  if (segment.id < manifest.newestId) return Infinity
  const claims = claimsOf(manifest, watermark).filter(({ segmentId }) => segmentId === segment.id)
  const dataEnd = file === undefined ? 0 : await runWalk(file, endOfData(0, await file.size()))
  return maximum([dataEnd, ...claims.map(({ offset }) => offset)])
}

/** Enough that damage does not match them by chance. */
const END_BYTES = 16

/**
 * Whether the last bytes of the mended segment are in the log's own file too, which then shows what follows them. A repair
 * can compare the end only with the watermark, which may be stale. The archive can prove a later end.
 */
async function hasOwnEnd(fs: FileSystem, standIns: StandIns, { path, bytes }: SegmentInfo): Promise<boolean> {
  const own = await openSegment(fs, path).catch(ignoreMissing)
  if (own === undefined) return false
  return withClosing(own, async () =>
    withClosing(await openSegment(standIns.fs, path), async mended => {
      // Trailing zeros would match a zeroed block.
      const offset = (await runWalk(mended, endOfData(0, bytes))) - END_BYTES
      return (await readBytes(own, offset, END_BYTES)).equals(await readBytes(mended, offset, END_BYTES))
    }),
  )
}

function pathOf(directory: string, { segment }: PlannedSegment): string {
  return `${directory}/${segmentName(segment.id, segment.firstIndex)}`
}

async function readBytes(file: File, offset: number, length: number): Promise<Buffer> {
  const window = await readWindow(file, { offset, length })
  return window.bytes.subarray(0, window.length)
}

const COMPARE_ADVICE = `Before you promote it, compare that with "walrus-wal repair --dry-run". See ${CORRUPTION_RUNBOOK}`

function noManifestError({ directory }: DamagedLog): WalError {
  const message = `Cannot ship ${directory}: its manifest is missing or corrupt, and nothing else tells which copy of the log this is. A restore would lose every entry that was not shipped before. ${COMPARE_ADVICE}`
  return new WalError('WAL_CORRUPT', message, { kind: 'manifest' })
}

async function unshippedError(
  { badBlocks, directory }: DamagedLog,
  { name, lastIndex }: ArchiveEnd,
  findings: Finding[],
): Promise<WalError> {
  const { message: _, ...details } = findings[0]!
  const problems = findings.map(({ message }) => message).join(' ')
  // Not every message has its range, and the middle of a long error is cut out.
  const ranges = findings.flatMap(({ firstIndex, lastIndex }) => (lastIndex ? [`${firstIndex} to ${lastIndex}`] : []))
  const entries = ranges.length > 0 ? ` (entries ${ranges.join(', ')})` : ''
  // A stand-in does not grow with the log.
  const owner = await currentLockOwner(badBlocks.fs, `${directory}/${LOCK_NAME}`)
  const caveat =
    owner !== undefined && mayBeAlive(owner)
      ? ' A running writer makes its newest entries look damaged, so stop it and ship again.'
      : ''
  const message = `Cannot ship ${directory}: the archive ${name} ends at entry ${lastIndex}, and lacks what is damaged${entries}. ${problems}${caveat} A restore would lose every entry after ${lastIndex}. ${COMPARE_ADVICE}`
  return new WalError('WAL_CORRUPT', message, details)
}

function unknownEndError({ directory }: DamagedLog, { name, lastIndex }: ArchiveEnd, segment: string): WalError {
  const message = `Cannot tell whether all of ${directory} is shipped: the archive ${name} ends at entry ${lastIndex}, the log was not closed, and the end of ${segment} is missing or damaged. A restore would lose every entry after ${lastIndex}, if there were any. ${COMPARE_ADVICE}`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt', segment, firstIndex: lastIndex + 1 })
}
