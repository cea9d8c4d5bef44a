/*
 * Pruning
 *
 * 1. Find the last restore point at or before the start of the window. It needs no object below its `base`.
 * 2. Write a marker, which makes the objects below that base obsolete.
 * 3. Delete the obsolete objects, except claims, and the snapshots from before those of that point.
 *
 * Invariant: `base` never decreases from one complete point to the next, because a shipper reuses only extents at or
 * above the base of the newest point, even after a takeover. No present or future point in the window can need a
 * pruned object, so pruning needs no lock and is safe however long it is delayed. After a crash in step 3, the next
 * run deletes the rest.
 */
import { checkArgument, checkOptions, rules } from '../../../common/validate.js'
import { systemClock } from '../../../util/clock.js'
import type { ArchiveStore } from '../stores/store.js'
import { wrapStoreError } from '../stores/store-client.js'
import type { PruneOptions, PruneReport } from '../types.js'
import {
  Archive,
  archiveRules,
  DeleteDenied,
  markerName,
  type ObjectRef,
  type PruneMarker,
  storeRule,
} from './archive.js'
import { isClaim } from './object.js'
import { listParts, oldestSnapshotFrom } from './snapshots.js'

const optionRules = { ...archiveRules, maxAgeMs: { ...rules.duration, required: true as const }, dryRun: rules.boolean }

/**
 * Deletes the objects that no restore point of the last `maxAgeMs` needs. The newest state is always kept, including
 * entries of any age that are still in the log. Safe to run beside a shipper and restores.
 *
 * This is how an operator confirms that time has really passed, so unlike a shipper it trusts the wall clock. A clock
 * that is ahead shortens the window. For unattended pruning, use the shipper's `retention.maxAgeMs`.
 *
 * @throws `WAL_NOT_FOUND` if nothing was shipped, `WAL_MISMATCH` for a wrong key, `WAL_CORRUPT`, `WAL_IO`
 */
export async function pruneArchive(store: ArchiveStore, options: PruneOptions): Promise<PruneReport> {
  checkArgument('pruneArchive()', 'store', store, storeRule)
  checkOptions('pruneArchive()', options ?? {}, optionRules)
  const { maxAgeMs, dryRun = false } = options

  const archive = new Archive(store, { ...options, clock: systemClock })
  try {
    await archive.refresh()
    const plan = await planPrune(archive, systemClock.now() - maxAgeMs)
    const oldestAt = plan.marker?.time ?? (await archive.withRetry(() => archive.oldestTime()))
    if (!dryRun) await prune(archive, plan)

    return {
      dryRun,
      objects: plan.objects.length,
      bytes: plan.objects.reduce((sum, { bytes }) => sum + bytes, 0),
      oldestAt,
    }
  } catch (error) {
    throw wrapStoreError(store, error instanceof DeleteDenied ? error.cause : error)
  }
}

/**
 * If recorded times jump by more than the window, the clock may be wrong and all earlier points would expire at once.
 * Until the point after the jump has itself left the window, this moves the window back by the length of the jump. The
 * archive is the only input, so the delay survives restarts on the wrong clock.
 */
export function ignoreJump(archive: Archive, windowStart: number, maxAgeMs: number): Promise<number> {
  return archive.withRetry(async () => {
    const before = await archive.pointAt(windowStart)
    const after = before && (await archive.pointAfter(before))
    const jump = before && after ? after.time - before.time : 0
    return jump > maxAgeMs ? windowStart - jump : windowStart
  })
}

interface PrunePlan {
  marker: PruneMarker | undefined
  objects: ObjectRef[]
}

/** Without `windowStart`, selects only what an interrupted compaction or prune left. */
export function planPrune(archive: Archive, windowStart: number | undefined): Promise<PrunePlan> {
  return archive.withRetry(async () => {
    const oldest = windowStart === undefined ? undefined : await archive.pointAt(windowStart)
    const keepFrom = Math.max(archive.firstSequence, oldest?.base ?? 0)
    const expired = archive.objects.filter(object => object.last < keepFrom && !isClaim(object))

    const objects = [...expired]
    let verified: ObjectRef | undefined
    for (const object of archive.obsolete.filter(object => !isClaim(object))) {
      if (object.last >= keepFrom) {
        // The process that compacted this object may have crashed before it verified the result.
        const [replacement] = archive.range(object.last, object.last)
        if (replacement === undefined) continue
        if (replacement !== verified) await archive.read(replacement, 'all')
        verified = replacement
      }
      objects.push(object)
    }

    const snapshotsFrom = oldest === undefined ? keepFrom : oldestSnapshotFrom(oldest)
    const parts = snapshotsFrom > 1 ? (await listParts(archive)).filter(({ last }) => last < snapshotsFrom) : []

    const losesEntries = expired.length > 0 || archive.holes().some(({ last }) => last < keepFrom)
    // A state that has lost only its snapshots leaves the window too.
    const losesViews = parts.length > 0 && (oldest?.time ?? 0) > (archive.markers.at(-1)?.time ?? 0)
    const advances = oldest !== undefined && (losesEntries || losesViews)
    const marker = advances ? { sequence: keepFrom, time: oldest.time, firstIndex: oldest.firstIndex } : undefined
    return { marker, objects: [...objects, ...parts].sort((a, b) => a.last - b.last) }
  })
}

export async function prune(archive: Archive, { marker, objects }: PrunePlan): Promise<void> {
  const { client } = archive
  if (marker !== undefined) {
    await client.put(markerName(marker), Buffer.from('\n'))
    archive.markers.push(marker)
    archive.objects = archive.objects.filter(({ last }) => last >= marker.sequence)
  }
  await archive.delete(objects)
  archive.obsolete = archive.obsolete.filter(({ last }) => last >= archive.firstSequence)
  // Two markers stay, so that a listing that races with this run sees at least one.
  for (const superseded of archive.markers.slice(0, -2)) await client.delete(markerName(superseded))
}
