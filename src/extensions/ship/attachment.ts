import { type Attachment, attachmentsOf } from '../../core/internals.js'

/** The view of a shipper that metrics and health checks use. */
export interface AttachedShipper extends Attachment {
  readonly kind: 'shipper'
  /** Location of the archive. */
  readonly archive: string
  stats(): {
    status: string
    shippedIndex: number
    lagEntries: number
    lagMs: number
    heldBytes: number
    oldestCopyAgeMs?: number
  }
}

export function attachedShippers(wal: object): AttachedShipper[] {
  return [...attachmentsOf(wal)].filter((each): each is AttachedShipper => each.kind === 'shipper')
}
