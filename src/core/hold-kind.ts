/*
 * Decides the kind of a hold. Every hold is stored as the checkpoint of a consumer. Those of scanLog() and of shippers have
 * reserved names, so that retention and backups can tell the kind from a listing. No other module looks inside a name.
 */
import { builtin } from '../util/builtins.js'

const VIEW_PREFIX = 'walrus.view.'
const SHIPPER_PREFIX = 'walrus.shipper.'

/**
 * - `'consumer'`: a consumer or a projection. It is the only kind that `retention.holdForConsumers: false` turns off.
 * - `'view'`: a scanLog() view. It is the only kind that stops a truncateBefore() with `keepHeld: false`.
 * - `'shipper'`: the checkpoint that a shipper leaves behind.
 */
export type StoredHoldKind = 'consumer' | 'view' | 'shipper'

/**
 * Two more kinds exist only in memory.
 * - `'running-shipper'`: a shipper while it is open.
 * - `'write-stream'`: transform() or appendTo(). It advances by itself, so it causes no warning and delays no erasure.
 */
export type HoldKind = StoredHoldKind | 'running-shipper' | 'write-stream'

/** The kind of the checkpoint with this name. */
export function holdKind(name: string): StoredHoldKind {
  if (name.startsWith(VIEW_PREFIX)) return 'view'
  return name.startsWith(SHIPPER_PREFIX) ? 'shipper' : 'consumer'
}

/** The kind for reports and advice. A projection holds entries like a consumer, but an operator must treat it as a view. */
export function reportedKind({
  name,
  isProjection,
}: {
  name: string
  isProjection?: true | undefined
}): StoredHoldKind {
  return isProjection ? 'view' : holdKind(name)
}

/** Backups, repairs and archives omit a shipper's hold, because no shipper would advance it in the copy. */
export function belongsInCopy(name: string): boolean {
  return holdKind(name) !== 'shipper'
}

/** The consumer name of a shipper's checkpoint. The end of the location is for people, and the hash makes it unique. */
export function shipperName(archive: string): string {
  const label = /[\w-]{0,40}$/.exec(archive)![0]
  const hash = builtin('crypto').createHash('sha256').update(archive).digest('hex')
  return `${SHIPPER_PREFIX}${label}-${hash.slice(0, 8)}`
}

/** The consumer name of the hold of a scanLog() view. */
export function viewHoldName(view: string): string {
  return VIEW_PREFIX + view
}

/** The inverse of viewHoldName(). Returns undefined for a hold of another kind. */
export function viewOfHold(name: string): string | undefined {
  return holdKind(name) === 'view' ? name.slice(VIEW_PREFIX.length) : undefined
}

/** The scanLog() views that have one of these holds. */
export function viewsOfHolds(holds: readonly (string | { name: string })[]): string[] {
  return holds.flatMap(hold => viewOfHold(typeof hold === 'string' ? hold : hold.name) ?? [])
}
