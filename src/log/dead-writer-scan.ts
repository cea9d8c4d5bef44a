import type { Format } from '../codec/record/format.js'
import type { Logger } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import { type CommitsEnd, findUnpublished } from '../segments/follower/unpublished.js'
import type { FollowView } from '../segments/follower/view.js'
import { LOCK_NAME } from '../segments/model/name.js'
import type { Clock } from '../util/clock.js'

export interface DeadWriterScanConfig {
  fs: FileSystem
  clock: Clock
  directory: string
  format: Format
  logger: Logger
}

/** Whether somebody writes is asked this often while nothing is published. */
const CHECK_MS = 1000
/** Where nobody can tell who holds the lock, a writer that has published nothing for so long although there is more counts as gone. */
const QUIET_MS = 2000

/**
 * What a writer that was killed has left behind its last mark: at most ten milliseconds of a busy log, which can be thousands of
 * entries. A living writer will publish it, and alone knows whether it was acknowledged; so nothing is looked for beside one.
 */
export class DeadWriterScan {
  readonly #config: DeadWriterScanConfig
  /** All that can be found behind this view was found. */
  #settledFor: FollowView | undefined
  #behind = 0
  /** Nobody can tell whether somebody writes, and it is too early to take silence for an answer. */
  isEarly = false
  #changedAt: number
  #nextCheckAt: number

  constructor(config: DeadWriterScanConfig) {
    this.#config = config
    this.#changedAt = this.#nextCheckAt = config.clock.monotonic()
  }

  /** Entries that seem to be there behind this view and are not shown, because nothing shows them to be on the device. */
  behind(view: FollowView): number {
    return this.#settledFor === view ? this.#behind : 0
  }

  /** The writer has published something. */
  changed(): void {
    this.#changedAt = this.#config.clock.monotonic()
    this.#nextCheckAt = this.#changedAt + CHECK_MS
  }

  /** The end that may be shown beyond that of `view`, if it is time to look for it and nobody writes. `now`: it is time. */
  async look(view: FollowView, now = false): Promise<CommitsEnd | undefined> {
    const at = this.#config.clock.monotonic()
    if (this.#settledFor === view || (!now && at < this.#nextCheckAt)) return undefined
    this.#nextCheckAt = at + CHECK_MS
    if (await this.#isWritten(at)) return undefined
    const { fs, format } = this.#config
    const { shown, lastIndexSeen, reason } = await findUnpublished(fs, format, view)
    if (shown !== undefined && shown.lastIndex > view.lastIndex) return shown
    this.#settledFor = view
    this.#note(lastIndexSeen - view.lastIndex, reason)
    return undefined
  }

  async #isWritten(now: number): Promise<boolean> {
    const { fs, directory } = this.#config
    const isLocked = await fs.isLocked?.(`${directory}/${LOCK_NAME}`)
    this.isEarly = isLocked === undefined && now - this.#changedAt < QUIET_MS
    return isLocked ?? this.isEarly
  }

  #note(behind: number, reason: unknown): void {
    const { logger, directory } = this.#config
    this.#behind = Math.max(0, behind)
    if (this.#behind === 0) return
    const message =
      'the writer is gone, and what it wrote last cannot be shown to be on the device: it is not shown until somebody opens the log for writing'
    logger.warn({ directory, behind: this.#behind, error: reason }, message)
  }
}
