import type { SimulatedFileSystem } from './simulated.js'
import type { SimulatedOperation } from './simulation/operation.js'

/**
 * The outcome of segment writes:
 * - `'ok'`: they succeed.
 * - `'held'`: they stay in flight until the state changes. `close()` waits for them.
 * - `'full'`: they fail with ENOSPC, which pauses the log at its next append.
 * - `'broken'`: they fail with EIO, which fails the log.
 */
export type MemoryDisk = 'ok' | 'held' | 'full' | 'broken'

/** Delays or fails the segment writes on a simulated file system. */
export class DiskSwitch {
  readonly #fs: SimulatedFileSystem
  #release: () => void = () => undefined
  /** Whether a write is currently blocked. */
  holdsWrite = false

  constructor(fs: SimulatedFileSystem) {
    this.#fs = fs
  }

  set(state: MemoryDisk): void {
    if (state === 'held' && this.holdsWrite) return
    this.#fs.clearFaults()
    this.#fs.slow = undefined
    this.#release()
    this.holdsWrite = false
    if (state === 'held') this.#hold()
    if (state === 'full') this.#fs.failNth(1, { error: 'ENOSPC', sticky: true, filter: isSegmentWrite })
    // `harmless` keeps a failed O_DSYNC write from leaving any data behind, so the outcome is predictable.
    if (state === 'broken') this.#fs.failNth(1, { error: 'EIO', harmless: true, sticky: true, filter: isSegmentWrite })
  }

  #hold(): void {
    const held = new Promise<void>(resolve => {
      this.#release = resolve
    })
    this.#fs.slow = operation => {
      if (!isSegmentWrite(operation)) return undefined
      this.holdsWrite = true
      return held
    }
  }
}

function isSegmentWrite({ kind, path }: SimulatedOperation): boolean {
  return kind === 'write' && path.endsWith('.wal')
}
