// What the metrics and the offline tools know of a state store. It imports none of the store's code.
import { type Attachment, attachmentsOf } from '../../core/internals.js'
import type { ReadableWal } from '../../core/types/log.js'

export interface AttachedStateStore extends Attachment {
  readonly kind: 'state store'
  /** When `store.compact()` last completed in this process. Until then, it is 0 if `onDelete` has ever run. */
  readonly compactedAt: number | undefined
  /** Whether the log is its changelog or its output. */
  writesTo(wal: ReadableWal<unknown>): boolean
  isChangelog(wal: object): boolean
}

/** Returns the state stores that read or write a log. */
export function attachedStateStores(wal: object): AttachedStateStore[] {
  return [...attachmentsOf(wal)].filter((each): each is AttachedStateStore => each.kind === 'state store')
}

/** The warning of a backup that has copied only the changelog of an open state store with an output. */
export function loneChangelogWarning(logName: string): string {
  return `${logName} is the changelog of a state store that has an output and has not been closed. A restore will refuse separate backups of the two with WAL_MISMATCH. Call store.backup(), or close the store first.`
}
