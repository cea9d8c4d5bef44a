import { viewHoldName } from './hold-kind.js'

export const VIEWS_GUIDE = 'walrus-wal/docs/guides/views.md'
export const VIEW_RECOVERY = 'walrus-wal/docs/operations/runbook.md#recover-a-view'
export const STUCK_VIEW = 'walrus-wal/docs/operations/runbook.md#a-view-is-stuck'

/** For someone who wants a view to release its entries. */
export function viewAdvice(view: string): string {
  return `The view '${view}' of scanLog() cannot start without the entries that it has not saved. Subscribe to it if it is not running, so that it saves. If it is running, look for "snapshot postponed" in the logger's output. ${retiringAdvice(view)}`
}

/** The same for a tool that works on a log's directory, and whose user may be unable to deploy. */
export function viewAdviceForFiles(view: string): string {
  return `${viewAdvice(view)} If the program no longer has the view, you can also stop the program, move snapshots/${view} out of the log, and then delete the consumer '${viewHoldName(view)}'.`
}

/** The name is unlisted first, because a listed name without a checkpoint holds every entry. */
export function retiringAdvice(view: string): string {
  return `Only if it is retired, remove '${view}' from the program and from retention.holdForConsumers, and call deleteView(wal, '${view}'), which deletes its state.`
}
