import { builtin } from '../util/builtins.js'
import type { HoldKind } from './backend.js'
import { viewOfHold } from './view-name.js'

/** The consumer name of a shipper's checkpoint. The end of the location is for people, and the hash makes it unique. */
export function shipperName(archive: string): string {
  const label = /[\w-]{0,40}$/.exec(archive)![0]
  const hash = builtin('crypto').createHash('sha256').update(archive).digest('hex')
  return `walrus.shipper.${label}-${hash.slice(0, 8)}`
}

/** Such a checkpoint always holds retention. Copies of the log omit it, because no shipper would advance it there. */
export function isShipperName(name: string): boolean {
  return name.startsWith('walrus.shipper.')
}

/** The kind of hold that the checkpoint with this name has. */
export function checkpointKind(name: string): HoldKind {
  if (viewOfHold(name) !== undefined) return 'view'
  return isShipperName(name) ? 'stopped-shipper' : 'consumer'
}
