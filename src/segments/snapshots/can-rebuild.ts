import { type LogEpoch, originIndex } from '../../common/position.js'

/** Which entries a log, a copy or an archived state still has. */
export interface RemainingEntries {
  readonly firstIndex: number
  readonly epochs: readonly LogEpoch[]
  /** The index of the last erased entry, or 0. The manifest's counters cannot tell, because a copy starts them anew. */
  readonly lastErasedIndex: number
}

/** What is left of a scanLog() view. */
export interface RemainingView {
  /** The index of its newest snapshot that is intact and in the log's history, if it has one. */
  readonly snapshotIndex: number | undefined
  /** The index of its stored hold, if it has one. Infinity if that index is unknown. */
  readonly holdIndex: number | undefined
}

/** Whether the hold proves that the view has saved a state that it no longer has. */
export function hasLostState({ snapshotIndex, holdIndex }: RemainingView): boolean {
  return holdIndex !== undefined && (snapshotIndex === undefined || snapshotIndex < holdIndex)
}

/**
 * Whether a replay gives the view the state that it had. Otherwise the view is lost.
 *
 * The log must reach back to the snapshot, or without one, to its own start. A replay skips erased entries. That is right
 * for a view that has never seen them, but a lost state may have counted them.
 */
export function canRebuildView(log: RemainingEntries, view: RemainingView): boolean {
  const from = view.snapshotIndex === undefined ? originIndex(log.epochs) : view.snapshotIndex + 1
  if (from < log.firstIndex) return false
  return !hasLostState(view) || log.lastErasedIndex < from
}
