import type { SimulatedFileSystem, SimulatedOperation } from '../../../src/extensions/testing/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { deferred } from '../../../src/util/waiters.js'

export type Filter = (operation: SimulatedOperation) => boolean

const isSegment = (path: string) => path.startsWith('/log/') && path.endsWith('.wal')
/** With O_DSYNC, the write is the fsync. */
export const anySync: Filter = ({ kind, dsync }) => kind.startsWith('sync') || (kind === 'write' && dsync === true)
export const segmentSync: Filter = operation => anySync(operation) && isSegment(operation.path)
export const segmentWrite: Filter = ({ kind, path }) => kind === 'write' && isSegment(path)
export const directorySync: Filter = ({ kind }) => kind === 'syncDirectory'
export const manifestSync: Filter = operation => anySync(operation) && /manifest/i.test(operation.path)
/** The fsync of the manifest, a checkpoint or a new file. */
export const otherSync: Filter = ({ kind, path }) => kind === 'sync' && !isSegment(path)

/** The log yields for fewer event loop iterations than this between two operations. */
const QUIET_TURNS = 6
const MAX_TURNS = 10_000

/** A simulated disk whose operations take an event loop iteration, and can be held for longer. */
export class Disk {
  readonly fs: SimulatedFileSystem
  /** The operations that have been failed with EIO. */
  readonly failures: SimulatedOperation[] = []
  /** Fails even the writes to a segment that need no new block, as a full copy-on-write file system does. */
  refusesWrites = false
  wasFull = false
  /** Called in each event loop iteration of `idle()`. */
  onTurn: (() => void) | undefined
  /** Called when a modifying operation takes effect. */
  onChange: ((operation: SimulatedOperation) => void) | undefined
  readonly #held: (() => void)[] = []
  #toHold: Filter | undefined
  #operations = 0
  #changes = 0

  constructor(fs: SimulatedFileSystem) {
    this.fs = fs
    fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: call => this.refusesWrites && segmentWrite(call) })
    fs.slow = operation => {
      this.#operations++
      const delay = this.#delay(operation)
      if (operation.number > 0) void delay?.then(() => this.#finish(operation))
      return delay
    }
  }

  #finish(operation: SimulatedOperation): void {
    this.#changes++
    this.onChange?.(operation)
  }

  #delay(operation: SimulatedOperation): Promise<void> | undefined {
    if (!this.willHold(operation)) return operation.kind === 'stat' ? undefined : nextTurn()

    const { promise, resolve } = deferred<void>()
    this.#toHold = undefined
    this.#held.push(resolve)
    return promise
  }

  /** Rises whenever a modifying operation begins or ends. */
  get version(): number {
    return this.fs.operations + this.#changes
  }

  get isHolding(): boolean {
    return this.#held.length > 0
  }

  /** Keeps the next such operation in flight until `release()`. */
  hold(filter: Filter): void {
    this.#toHold = filter
  }

  willHold(operation: SimulatedOperation): boolean {
    return this.#toHold?.(operation) === true
  }

  release(): void {
    this.#toHold = undefined
    for (const resume of this.#held.splice(0)) resume()
  }

  /** Fails the next such operation with EIO. */
  fail(filter: Filter): void {
    const fault: { fired: number } = this.fs.failNth(1, {
      filter: operation => {
        const isHit = fault.fired === 0 && filter(operation)
        if (isHit) this.failures.push(operation)
        return isHit
      },
    })
  }

  fill({ refusesWrites }: { refusesWrites: boolean }): void {
    this.fs.capacityBytes = this.fs.usedBytes
    this.refusesWrites = refusesWrites
    this.wasFull = true
  }

  free(): void {
    this.fs.capacityBytes = Infinity
    this.refusesWrites = false
  }

  /** Resolves once everything has finished, or waits for the clock, for space or for a held operation. */
  async idle(): Promise<void> {
    for (let turn = 0, quiet = 0; quiet < QUIET_TURNS; turn++) {
      if (turn === MAX_TURNS) throw new Error('the disk never comes to rest')
      const before = this.#operations
      await nextTurn()
      this.onTurn?.()
      quiet = this.#operations === before ? quiet + 1 : 0
    }
  }
}
