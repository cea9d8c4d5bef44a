/** `create` is `open` with mode `'create'`. `sync` is the fsync of a file. */
export type SimulatedOperationKind =
  | 'open'
  | 'create'
  | 'list'
  | 'stat'
  | 'createDirectory'
  | 'rename'
  | 'unlink'
  | 'link'
  | 'syncDirectory'
  | 'lock'
  | 'read'
  | 'write'
  | 'sync'
  | 'truncate'
  | 'size'

/** A file system operation, as passed to hooks and fault filters. */
export interface SimulatedOperation {
  readonly kind: SimulatedOperationKind
  readonly path: string
  /** Numbers the modifying operations from 1. It is 0 for read-only operations. */
  readonly number: number
  /** The new path of a rename or link. */
  readonly to?: string
  readonly position?: number
  readonly length?: number
  /** Set on an open for direct reads, and on those reads. */
  readonly direct?: boolean
  /** Set on an open with O_DSYNC, and on writes to that file. */
  readonly dsync?: boolean
}

const READ_ONLY: ReadonlySet<SimulatedOperationKind> = new Set(['open', 'list', 'stat', 'read', 'size'])

/** Whether an operation modifies or fsyncs something, which makes it a crash point. */
export function isModifying(kind: SimulatedOperationKind): boolean {
  return !READ_ONLY.has(kind)
}
