// Works out what a restore gives each scanLog() view. verifyArchive() uses the same plan, so that both report the same.

import { viewHoldName } from '../../../common/hold-kind.js'
import { positionAt } from '../../../common/position.js'
import { VIEW_RECOVERY } from '../../../common/view-advice.js'
import { canRebuildView } from '../../../segments/snapshots/can-rebuild.js'
import { StoreError } from '../stores/store.js'
import { isCold, reasonWithRemedy } from '../stores/store-client.js'
import type { Archive } from './archive.js'
import type { RestorePoint, SnapshotRef } from './object.js'
import { type Plan, planFullHistory, truncatePlan } from './plan.js'
import { isInHistory, SNAPSHOTS_PREFIX, snapshotsFor, type ViewLoss, viewsOf, wasPruned } from './snapshots.js'

type Checkpoints = RestorePoint['consumers']

export interface PlannedView {
  name: string
  /** What the view continues from. Without one, it starts from the log's beginning. */
  snapshot: SnapshotRef | undefined
  loss: ViewLoss | undefined
}

/**
 * Finds the snapshot of each view that the state lists or has a hold for. If the log had deleted entries after one of
 * them, the returned plan begins early enough to include those.
 */
export async function planViews(
  archive: Archive,
  selected: Plan,
  consumers: Checkpoints,
): Promise<{ plan: Plan; views: PlannedView[] }> {
  const names = viewsOf({ ...selected.point, consumers })
  const checkpoints = new Map(consumers)
  const newestSnapshots = new Map(selected.point.snapshots)

  let plan = selected
  const snapshots = new Map<string, SnapshotRef>()
  const refusals = new Map<string, string>()
  for (const name of names) {
    try {
      const snapshot = await findSnapshot(archive, plan, name)
      const extended = snapshot && (await extendTo(archive, plan, snapshot.position.index + 1))
      if (snapshot === undefined || extended === undefined) continue
      plan = extended
      snapshots.set(name, snapshot)
    } catch (error) {
      // Objects that only a view needs may be in cold storage, which must not prevent the restore of entries.
      if (!(isCold(error) || (error instanceof StoreError && error.kind === 'refused'))) throw error
      refusals.set(name, `it needs an object that cannot be read (${reasonWithRemedy(error)})`)
    }
  }

  const views = names.map((name): PlannedView => {
    const snapshot = snapshots.get(name)
    const hasSaved = checkpoints.has(viewHoldName(name)) || Boolean(newestSnapshots.get(name))
    if (canReplay(plan, snapshot, hasSaved)) return { name, snapshot, loss: undefined }
    const reason = snapshot
      ? `entries after its snapshot at index ${snapshot.position.index} may be erased or missing`
      : (refusals.get(name) ?? 'the archive has no snapshot that fits this state')
    return { name, snapshot, loss: { kind: 'missing', object: SNAPSHOTS_PREFIX, reason } }
  })
  return { plan, views }
}

/**
 * A state that ends before its point can precede the point's snapshot. It then gets that of an earlier point, unless
 * that was pruned.
 */
async function findSnapshot(archive: Archive, plan: Plan, view: string): Promise<SnapshotRef | undefined> {
  for (let point: RestorePoint | undefined = plan.point; point !== undefined; ) {
    const snapshot: SnapshotRef | null | undefined = snapshotsFor(plan.point, point).get(view)
    if (!snapshot) break
    if (snapshot.position.index <= plan.lastIndex && isInHistory(snapshot.position, plan.point.epochs))
      return point !== plan.point && (await wasPruned(archive, snapshot)) ? undefined : snapshot
    point = await archive.findPoint(Math.min(snapshot.sequence, point.sequence - 1), 'backward')
  }
  return undefined
}

/** Makes the plan begin at `firstIndex` or earlier. Resolves to undefined if the archive lacks entries for that. */
async function extendTo(archive: Archive, plan: Plan, firstIndex: number): Promise<Plan | undefined> {
  if (plan.firstIndex <= firstIndex) return plan
  const full = await planFullHistory(archive, plan.point, plan.lastIndex)
  if (full.firstIndex > firstIndex) return undefined
  const segments = full.segments.filter(planned => planned.lastIndex >= firstIndex)
  const missing = full.missing.filter(range => range.lastIndex >= segments[0]!.segment.lowestIndex)
  const extended = truncatePlan({ ...full, firstIndex, segments, missing }, plan.lastIndex)
  return extended.missing.length === 0 ? extended : undefined
}

/**
 * Whether the plan has every entry that the view may have counted after `snapshot`, or since the log began.
 *
 * It errs in both directions:
 * - A restored view can count erased entries if a compact() has rejected, if the view was added after the erasure and its
 *   snapshot is not uploaded yet, or after a restore by an index that is older than both a promotion and the pruned window.
 * - A view is reported as lost if its newest snapshot was damaged after compact(), and an intact one can be reported after the
 *   promotion of a compacted log. If such a view starts, its next uploaded snapshot clears the report.
 */
function canReplay(plan: Plan, snapshot: SnapshotRef | undefined, hasSaved: boolean): boolean {
  const { point, segments, firstIndex, lastIndex, missing } = plan
  const snapshotIndex = snapshot?.position.index
  // A salvage leaves these entries out.
  if (missing.some(range => range.lastIndex >= (snapshotIndex ?? 0))) return false
  // The archive can still have entries that the log had erased before the view was built. A rebuild would count them.
  if (snapshot === undefined && hasSaved && point.erasures) return false

  // The metadata shows only which extents have stubs, so this assumes that they are at the extent's end.
  const lastWithStubs = segments.flatMap(({ extents }) => extents).findLast(each => each.stubsBefore !== undefined)
  const followsErasures = snapshot !== undefined && snapshot.erasures === point.erasures
  const lastErasedIndex = followsErasures ? 0 : Math.min(lastWithStubs?.end.lastIndex ?? 0, lastIndex)
  const holdIndex = hasSaved ? Infinity : undefined
  return canRebuildView({ firstIndex, epochs: point.epochs, lastErasedIndex }, { snapshotIndex, holdIndex })
}

/**
 * An archived hold is usually ahead of the archived snapshot, so retention could delete entries before the restored view
 * has replayed them. This moves each hold back.
 *
 * A lost view keeps a hold that no snapshot matches. That is how scanLog(), verify and backups recognize it later.
 */
export function rewindHolds(consumers: Checkpoints, plan: Plan, views: readonly PlannedView[]): Checkpoints {
  const { epochs } = plan.point
  const checkpoints = new Map(consumers)
  for (const { name, snapshot, loss } of views) {
    const hold = viewHoldName(name)
    if (!checkpoints.has(hold)) continue
    if (loss !== undefined) {
      const index = snapshot === undefined ? plan.firstIndex - 1 : Math.min(snapshot.position.index + 1, plan.lastIndex)
      checkpoints.set(hold, positionAt(index, epochs))
    } else if (snapshot !== undefined) checkpoints.set(hold, snapshot.position)
    else checkpoints.delete(hold)
  }
  return [...checkpoints]
}

export function describeLoss(view: string, { reason }: ViewLoss): string {
  return `The view '${view}' cannot start from the archive, or may be inexact: ${reason}. Keep the original log if you have it. See ${VIEW_RECOVERY}`
}
