import type { Format } from '../../codec/record/format.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import type { Logger } from '../../common/types/opening.js'
import type { DurableState } from '../../segments/follower/durable-state.js'
import { type CommitsEnd, findUnpublished } from '../../segments/follower/unpublished.js'
import { LOCK_NAME } from '../../segments/model/name.js'
import type { Clock } from '../../util/clock.js'

export interface DeadWriterScanConfig {
  fs: FileSystem
  clock: Clock
  directory: string
  format: Format
  logger: Logger
}

/** Interval between lock checks while the watermark does not move. */
const CHECK_MS = 1000
/** If the lock cannot be queried, a writer is presumed dead after this long without a watermark update. */
const QUIET_MS = 2000

/**
 * Finds commits that a killed writer left after its last watermark. The watermark lags by a few milliseconds, which can be
 * thousands of entries. Nothing is scanned while the writer is alive, because only it knows which commits succeeded.
 */
export class DeadWriterScan {
  readonly #config: DeadWriterScanConfig
  /** The state for which the scan is complete. */
  #scannedState: DurableState | undefined
  #unconfirmedEntries = 0
  /** True if the lock cannot be queried and `QUIET_MS` has not elapsed yet. */
  isUndecided = false
  #changedAt: number
  #nextCheckAt: number

  constructor(config: DeadWriterScanConfig) {
    this.#config = config
    this.#changedAt = this.#nextCheckAt = config.clock.monotonic()
  }

  /** Number of entries after this state that are hidden because they cannot be proven durable. */
  unconfirmedEntries(state: DurableState): number {
    return this.#scannedState === state ? this.#unconfirmedEntries : 0
  }

  /** Records that the writer published a change. */
  changed(): void {
    this.#changedAt = this.#config.clock.monotonic()
    this.#nextCheckAt = this.#changedAt + CHECK_MS
  }

  /** If the writer is dead, returns the end of any durable commits after `state`. Rate-limited unless `force` is set. */
  async scan(state: DurableState, force = false): Promise<CommitsEnd | undefined> {
    const at = this.#config.clock.monotonic()
    if (this.#scannedState === state || (!force && at < this.#nextCheckAt)) return undefined
    this.#nextCheckAt = at + CHECK_MS
    if (await this.#mayBeAlive(at)) return undefined
    const { fs, format } = this.#config
    const { durableEnd, lastIndexSeen, reason } = await findUnpublished(fs, format, state)
    if (durableEnd !== undefined && durableEnd.offset > state.segments.at(-1)!.end.offset) return durableEnd
    this.#scannedState = state
    this.#reportUnconfirmed(lastIndexSeen - state.lastIndex, reason)
    return undefined
  }

  async #mayBeAlive(now: number): Promise<boolean> {
    const { fs, directory } = this.#config
    const isLocked = await fs.isLocked?.(`${directory}/${LOCK_NAME}`)
    this.isUndecided = isLocked === undefined && now - this.#changedAt < QUIET_MS
    return isLocked ?? this.isUndecided
  }

  #reportUnconfirmed(unconfirmedEntries: number, reason: unknown): void {
    const { logger, directory } = this.#config
    this.#unconfirmedEntries = Math.max(0, unconfirmedEntries)
    if (this.#unconfirmedEntries === 0) return
    const message =
      'writer exited and its last entries cannot be proven durable; they are hidden until the log is opened for writing'
    logger.warn({ directory, unconfirmedEntries: this.#unconfirmedEntries, error: reason }, message)
  }
}
