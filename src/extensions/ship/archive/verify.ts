import { allocateMemory } from '../../../codec/bytes/memory.js'
import type { IndexRange } from '../../../common/types/reports.js'
import { checkArgument, checkOptions, integerOf, rules } from '../../../common/validate.js'
import type { Walk } from '../../../segments/reading/window.js'
import { systemClock } from '../../../util/clock.js'
import type { ArchiveStore } from '../stores/store.js'
import { prefetch, wrapStoreError } from '../stores/store-client.js'
import type { ArchiveFinding, ArchiveReport, VerifyArchiveOptions } from '../types.js'
import {
  Archive,
  archiveRules,
  hasEntries,
  mergeRanges,
  type ObjectRef,
  type ReadObjects,
  readExtents,
  storeRule,
} from './archive.js'
import { uploadedAfter } from './backlog.js'
import { checkSegment } from './intact.js'
import { type Loss, lossesInPlan, type PlannedSegment, planRestore, unrepairedLosses } from './plan.js'
import { findMissingPart, listParts, readParts } from './snapshots.js'
import { describeLoss, planViews } from './view-plan.js'

const verifyRules = { ...archiveRules, full: rules.boolean, allowGapsTo: integerOf(0), onProgress: rules.function }

/**
 * Checks that the retained objects are present and intact, that the newest state is complete, and that the archive has no
 * gap. With `full`, it passes only if a restore of that state would give an intact log and no `lostViews`. Changes nothing
 * and is safe to run beside a shipper.
 *
 * @throws `WAL_NOT_FOUND` if nothing was shipped, `WAL_CORRUPT` if no restore point is readable, `WAL_MISMATCH` for a
 * wrong key, `WAL_IO`
 */
export async function verifyArchive(store: ArchiveStore, options: VerifyArchiveOptions = {}): Promise<ArchiveReport> {
  checkArgument('verifyArchive()', 'store', store, storeRule)
  checkOptions('verifyArchive()', options, verifyRules)
  const archive = new Archive(store, { ...options, clock: systemClock })
  try {
    await archive.refresh()
    const { lastSequence } = archive
    const objects = archive.objects.length
    const bytes = archive.objects.reduce((sum, object) => sum + object.bytes, 0)

    const checked = new Set<string>()
    const segments = new Set<string>()
    let done = 0
    const read: ReadObjects = async function* (list) {
      const load = async (object: ObjectRef) => ({
        object,
        ...(await archive.read(object, options.full ? 'all' : 'metadata')),
      })
      for await (const { object, extents, payload } of prefetch(list, archive.concurrency, load)) {
        for (const { segment } of extents) segments.add(segment.salt)
        if (!checked.has(object.name)) done = Math.min(bytes, done + object.bytes)
        checked.add(object.name)
        options.onProgress?.({ done, total: bytes, unit: 'bytes' })
        yield payload
      }
    }

    const defects = options.full ? await checkNewestState(archive, lastSequence, read) : []
    // The archive records unreadable objects as holes.
    await archive.withRetry(async () => {
      const payloads = read(archive.range(0, lastSequence).filter(({ name }) => !checked.has(name)))
      while (!(await payloads.next()).done);
    })
    const lostViews = await archive.withRetry(() => findLostViews(archive, lastSequence, options))
    defects.push(...lostViews.values())
    const summary = await archive.withRetry(() => summarize(archive, lastSequence, defects))
    const parts = await listParts(archive)
    const gaps = summary.gaps.filter(({ lastIndex }) => lastIndex > (options.allowGapsTo ?? 0))
    const findings = [...summary.findings, ...gaps.map(gapFinding)]
    return {
      ...summary,
      ok: findings.length === 0,
      findings,
      lostViews: [...lostViews.keys()],
      objects: objects + parts.length,
      bytes: parts.reduce((sum, part) => sum + part.bytes, bytes),
      segments: segments.size,
    }
  } catch (error) {
    throw wrapStoreError(store, error)
  }
}

function gapFinding({ firstIndex, lastIndex }: IndexRange): ArchiveFinding {
  const message = `Entries ${firstIndex} to ${lastIndex} were deleted before they were shipped, so no view can be rebuilt across them.`
  return { kind: 'gap', object: '', firstIndex, lastIndex, message }
}

type Totals = Pick<ArchiveReport, 'objects' | 'bytes' | 'segments'>

/** Applies the checks of a restore to the newest state, without storing its segments. */
async function checkNewestState(archive: Archive, lastSequence: number, read: ReadObjects): Promise<ArchiveFinding[]> {
  // By segment salt and end, so that a retry does not download the earlier segments again.
  const results = new Map<string, ArchiveFinding | undefined>()
  const keyOf = ({ segment, offset }: PlannedSegment) => `${segment.salt}:${offset}`

  return archive.withRetry(async () => {
    const plan = await planRestore(archive, await archive.newestPoint(lastSequence))
    if (plan.missing.length > 0) return [] // Reported by summarize().

    const unchecked = [...plan.segments.entries()].filter(([, planned]) => !results.has(keyOf(planned)))
    const parts = readExtents(
      unchecked.flatMap(([, { extents }]) => extents),
      read,
    )
    try {
      for (const [slot, planned] of unchecked)
        results.set(keyOf(planned), await walkParts(checkSegment(archive, plan, slot), parts, planned.extents.length))
    } finally {
      await parts.return()
    }
    return plan.segments.flatMap(planned => results.get(keyOf(planned)) ?? [])
  })
}

/** Returns a finding for each view that a restore of the newest state would report, by name. */
async function findLostViews(archive: Archive, lastSequence: number, { full }: VerifyArchiveOptions) {
  const point = await archive.newestPoint(lastSequence)
  const { views } = await planViews(archive, await planRestore(archive, point), point.consumers)
  const findings = new Map<string, ArchiveFinding>()
  for (const view of views) {
    const read = view.snapshot && (await (full ? readParts : findMissingPart)(archive, view.snapshot))
    const loss = read ?? view.loss
    if (loss === undefined) continue
    findings.set(view.name, { kind: loss.kind, object: loss.object, message: describeLoss(view.name, loss) })
  }
  return findings
}

/** Runs a walk that only moves forward, over the file that consists of the next `count` parts. Consumes them all. */
async function walkParts<R>(walk: Walk<R>, parts: AsyncGenerator<Buffer, void>, count: number): Promise<R> {
  let buffered: Buffer = Buffer.alloc(0)
  let end = 0
  let remaining = count
  let step = walk.next()
  while (!step.done) {
    const { offset, length } = step.value
    for (; remaining > 0 && end < offset + length; remaining--) {
      const part = (await parts.next()).value!
      buffered = Buffer.concat([buffered, part])
      end += part.length
    }
    buffered = buffered.subarray(offset - (end - buffered.length))
    const memory = allocateMemory(length)
    step = walk.next({ ...memory, start: offset, length: buffered.copy(memory.bytes, 0, 0, length) })
  }
  for (; remaining > 0; remaining--) await parts.next()
  return step.value
}

async function summarize(
  archive: Archive,
  lastSequence: number,
  defects: ArchiveFinding[],
): Promise<Omit<ArchiveReport, keyof Totals | 'lostViews' | 'ok'>> {
  const point = await archive.newestPoint(lastSequence)
  const expired = archive.objects[0]!.first > archive.firstSequence

  const losses = new Map<string, Loss>()
  for (const hole of archive.holes())
    if (hole.kind === 'corrupt') losses.set(hole.name, { hole, firstIndex: 1, lastIndex: 0 })
  // Losing the oldest objects only shortens the window, unless the newest state needs them.
  for (const loss of await unrepairedLosses(archive))
    if (!expired || loss.hole.first > archive.firstSequence) losses.set(loss.hole.name, loss)
  for (const loss of lossesInPlan(archive, await planRestore(archive, point))) losses.set(loss.hole.name, loss)

  const findings = [...losses.values()]
    .sort((a, b) => a.hole.first - b.hole.first)
    .map(
      ({ hole, ...range }): ArchiveFinding => ({
        kind: hole.kind,
        object: hole.name,
        ...(hasEntries(range) && range),
        message: archive.describe(hole, range),
      }),
    )
    .concat(defects)

  // Points go on listing a gap after pruning has passed it.
  const windowStart = archive.markers.at(-1)?.firstIndex ?? 0
  const gaps = mergeRanges((point.gaps ?? []).filter(({ lastIndex }) => lastIndex >= windowStart))

  return {
    findings,
    gaps,
    logId: archive.logId,
    generation: point.generation,
    firstIndex: point.firstIndex,
    lastIndex: point.end.lastIndex,
    oldestAt: await archive.oldestTime(),
    newestAt: point.time,
    oldestCopyAt: (await archive.oldestCopyTime()) ?? point.time,
    expired,
    unfinished: point.partial !== false || hasEntries(await uploadedAfter(archive, point, lastSequence)),
  }
}
