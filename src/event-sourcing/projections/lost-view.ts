import type { ConsumerPosition } from '../../common/backend/checkpoint-store.js'

/** What the log remembers of a view whose database is empty. */
export interface ViewTraces {
  /** Whether a checkpoint of its name has passed an entry. */
  readonly hasProgress: boolean
  /** Where a read model has started. It records that after its first rows. */
  readonly start: ConsumerPosition | undefined
}

/**
 * Whether an empty view that would start at `from` has had earlier entries, so that its totals would be low. A view whose
 * entries are all still in the log is rebuilt exactly.
 *
 * A view that has left no trace passes for a new one. Its start is not recorded if it ran without `from: 'start'`, in
 * memory, or only on followers that cannot write checkpoints.
 */
export function isLostView(from: number, { hasProgress, start }: ViewTraces): boolean {
  if (from === 1) return false
  return hasProgress || (start !== undefined && (start.loss !== undefined || start.index + 1 < from))
}
