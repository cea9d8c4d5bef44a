import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedFault } from '../../../src/extensions/testing/simulation/faults.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'

/** What the application does while the operation that will fail is in flight, or once that has paused the log. */
export const REACTIONS = ['none', 'sync', 'close', 'closeWhenPaused'] as const

export interface FaultKind {
  name: string
  fault: SimulatedFault
  /** Hits every matching operation of a workload in turn, even in a run that samples the other faults. */
  isExhaustive?: boolean
  /** By default, the seed chooses. */
  reaction?: (typeof REACTIONS)[number] | 'truncateWhenPaused'
}

const kinds =
  (...wanted: SimulatedOperation['kind'][]) =>
  ({ kind }: SimulatedOperation) =>
    wanted.includes(kind)

const changes = kinds('create', 'rename', 'link', 'unlink', 'write', 'sync', 'syncDirectory', 'truncate')
const directorySync = kinds('syncDirectory')

/** The fsync of a file, or a write with O_DSYNC. */
export const isFileSync = ({ kind, dsync }: SimulatedOperation) =>
  kind === 'sync' || (kind === 'write' && dsync === true)

const ONCE: readonly FaultKind[] = [
  { name: 'EIO-of-fsync', fault: { error: 'EIO', filter: isFileSync }, isExhaustive: true },
  { name: 'EIO', fault: { error: 'EIO', filter: operation => !isFileSync(operation) && !directorySync(operation) } },
  // After a journal write error a real file system rejects further changes, so no directory entry is lost silently.
  { name: 'EIO-of-directory', fault: { error: 'EIO', harmless: true, filter: directorySync }, isExhaustive: true },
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
  // A direct read ends inside a block only at the end of the file.
  { name: 'short-read', fault: { shortRead: 7, filter: ({ kind, direct }) => kind === 'read' && !direct } },
]

/** What follows the failed fsync of a segment depends on who waits for it, so that is not left to the seed. */
const BESIDE_CALLS = (['sync', 'close'] as const).map(
  (reaction): FaultKind => ({
    name: `EIO-beside-${reaction}`,
    fault: { error: 'EIO', filter: ({ kind, path }) => kind === 'sync' && path.endsWith('.wal') },
    isExhaustive: true,
    reaction,
  }),
)

const permanent = ({ name, fault }: FaultKind): FaultKind => ({
  name: `${name}-sticky`,
  fault: { ...fault, sticky: true },
})

/** The write that close() waits for finds no space, which discards the rest of the queue. */
const FULL_AT_CLOSE: FaultKind = {
  name: 'ENOSPC-beside-close',
  fault: { error: 'ENOSPC', filter: ({ kind, path }) => kind === 'write' && path.endsWith('.wal') },
  isExhaustive: true,
  reaction: 'close',
}

/** Only segments find no space, so that truncateBefore() can finish while the log stays paused. */
const FULL_AT_TRUNCATION: FaultKind = {
  name: 'ENOSPC-beside-truncation',
  fault: { ...FULL_AT_CLOSE.fault, sticky: true },
  isExhaustive: true,
  reaction: 'truncateWhenPaused',
}

export const FAULTS: readonly FaultKind[] = [
  ...BESIDE_CALLS,
  ...ONCE.flatMap(kind => [kind, permanent(kind)]),
  FULL_AT_CLOSE,
  FULL_AT_TRUNCATION,
]

/** Fails the nth matching operation of a workload. It keeps counting when a crash replaces the file system. */
export class InjectedFault {
  /** Called when the first operation that fails has started. */
  onFire: ((operation: SimulatedOperation) => void) | undefined
  readonly #fault: SimulatedFault
  #untilNth: number
  #isCleared = false

  constructor(fault: SimulatedFault, nth: number) {
    this.#fault = fault
    this.#untilNth = nth
  }

  get hasFired(): boolean {
    return this.#untilNth <= 0
  }

  arm(fs: SimulatedFileSystem): void {
    fs.failNth(1, { ...this.#fault, sticky: true, filter: operation => this.#hits(operation) })
  }

  clear(): void {
    this.#isCleared = true
  }

  #hits(operation: SimulatedOperation): boolean {
    if (this.#isCleared || this.#fault.filter?.(operation) === false) return false
    if (this.hasFired) return this.#fault.sticky === true
    if (--this.#untilNth === 0) this.onFire?.(operation)
    return this.hasFired
  }
}

/** A thread pool can report two fsyncs in either order, so a later one can succeed before the failure is known. */
export function reportFailedSyncsLate(fs: SimulatedFileSystem, delay: () => Promise<void>): void {
  const open = fs.open.bind(fs)
  fs.open = async (...args) => {
    const file = await open(...args)
    const sync = file.sync.bind(file)
    file.sync = () => sync().catch(error => delay().then(() => Promise.reject(error)))
    return file
  }
}
