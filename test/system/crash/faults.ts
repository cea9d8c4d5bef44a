import type { SimulatedFault } from '../../../src/testing/simulation/faults.js'
import type { SimulatedOperation } from '../../../src/testing/simulation/operation.js'

export interface FaultKind {
  name: string
  fault: SimulatedFault
}

const kinds =
  (...wanted: SimulatedOperation['kind'][]) =>
  ({ kind }: SimulatedOperation) =>
    wanted.includes(kind)

const changes = kinds('create', 'rename', 'link', 'unlink', 'write', 'sync', 'syncDirectory', 'truncate')
const directorySync = kinds('syncDirectory')

const ONCE: readonly FaultKind[] = [
  { name: 'EIO', fault: { error: 'EIO', filter: operation => !directorySync(operation) } },
  // After a journal write error a real file system rejects further changes, so no directory entry is lost silently.
  { name: 'EIO-of-directory', fault: { error: 'EIO', harmless: true, filter: directorySync } },
  {
    name: 'EIO-but-done',
    fault: { error: 'EIO', applied: true, filter: operation => changes(operation) && operation.kind !== 'create' },
  },
  { name: 'ENOSPC', fault: { error: 'ENOSPC', filter: operation => changes(operation) && !directorySync(operation) } },
  { name: 'EDQUOT', fault: { error: -122, filter: kinds('create', 'write') } },
  { name: 'EFBIG', fault: { error: 'EFBIG', filter: kinds('write') } },
  { name: 'EMFILE', fault: { error: 'EMFILE', filter: kinds('open', 'create', 'list') } },
  { name: 'short-write', fault: { shortWrite: 512, filter: kinds('write') } },
  { name: 'no-write', fault: { shortWrite: 0, filter: kinds('write') } },
  { name: 'short-read', fault: { shortRead: 7, filter: kinds('read') } },
]

/** Each fault in a transient and a permanent variant. */
export const FAULTS: readonly FaultKind[] = ONCE.flatMap(({ name, fault }) => [
  { name, fault },
  { name: `${name}-sticky`, fault: { ...fault, sticky: true } },
])
