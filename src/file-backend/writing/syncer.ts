import type { Logger } from '../../common/types/opening.js'
import type { EventPublisher } from '../../engine/event-publisher.js'
import { isInvariantViolation, SyncFailure } from '../../engine/writing/errors.js'
import type { CommitStatistics } from '../../engine/writing/statistics.js'
import type { Watermarks } from '../../engine/writing/watermarks.js'
import { PublishDeclined } from '../../segments/writing/publish.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'

export interface SyncerConfig {
  store: SegmentStore
  clock: Clock
  logger: Logger
  /** A sync that takes at least this long is logged as a warning. */
  slowSyncMs: number
  publisher: EventPublisher
  watermarks: Watermarks
  statistics: CommitStatistics
  isOpen: () => boolean
  /** Called if a background sync fails. */
  onFailure: (error: unknown) => void
}

/** Names what was measured. A rotation creates a segment, with several writes and fsyncs. */
type SlowWarning = 'slow fsync' | 'slow O_DSYNC write' | 'slow rotation'

/** Runs and measures the fsyncs of a file log, including the background syncs of the interval policy. */
export class Syncer {
  readonly #config: SyncerConfig
  #cancelTimer: (() => void) | undefined
  #background: Promise<void> | undefined
  /** The interval has elapsed since the last background sync started. */
  #isDue = false

  constructor(config: SyncerConfig) {
    this.#config = config
  }

  /** Resolves when no background sync is running. */
  async idle(): Promise<void> {
    await this.#background
  }

  /** Advances the durable watermark. */
  advance(index: number): void {
    const { watermarks, store } = this.#config
    // An equal index still publishes the offset after a producer record.
    if (index < watermarks.durableIndex) return
    watermarks.synced(index)
    store.publishWatermark(index)
  }

  /** Syncs all completed commits. `checkOwnership` runs the ownership check even if it is not due. */
  async sync({ checkOwnership } = { checkOwnership: false }): Promise<void> {
    const index = this.#config.watermarks.committedIndex
    await this.#measure('slow fsync', () => this.#config.store.sync())
    if (checkOwnership || this.#config.store.ownership.isDue) await this.#config.store.ownership.assert()
    this.advance(index)
  }

  /** Runs a task that starts new segments. The statistics count it as one sync, of the time that each of them took. */
  measureRotation<T>(task: () => Promise<T>, segments = 1): Promise<T> {
    return this.#measure('slow rotation', task, segments)
  }

  /** Runs a task that syncs and records its duration. I/O errors are wrapped in SyncFailure. */
  async #measure<T>(warning: SlowWarning, task: () => Promise<T>, parts = 1): Promise<T> {
    try {
      return await this.#timed(warning, task, parts)
    } catch (error) {
      throw error instanceof PublishDeclined || isInvariantViolation(error) ? error : new SyncFailure(error)
    }
  }

  /** Syncs a write that ended at `writtenEnd`. Returns undefined with O_DSYNC, whose writes are already durable. */
  syncWrite(writtenEnd: number): Promise<void> | undefined {
    const { store } = this.#config
    return store.isDsync ? undefined : this.#measure('slow fsync', () => store.sync(writtenEnd))
  }

  /** With O_DSYNC, the write is the sync, so its duration is the sync latency. */
  measureWrite<T>(write: () => Promise<T>): Promise<T> {
    return this.#config.store.isDsync ? this.#timed('slow O_DSYNC write', write) : write()
  }

  async #timed<T>(warning: SlowWarning, task: () => Promise<T>, parts = 1): Promise<T> {
    const { clock, store, logger, slowSyncMs } = this.#config
    const startedAt = clock.monotonic()
    const result = await task()
    const durationMs = (clock.monotonic() - startedAt) / parts
    if (durationMs >= slowSyncMs) logger.warn({ directory: store.directory, durationMs, slowSyncMs }, warning)
    this.#config.statistics.synced(durationMs)
    this.#config.publisher.publish('sync', { durationMs })
    return result
  }

  /** Schedules a background sync unless one is already scheduled. */
  schedule(intervalMs: number): void {
    this.#cancelTimer ??= this.#config.clock.setTimer(() => {
      this.#cancelTimer = undefined
      this.#isDue = true
      this.#background ??= this.#syncInBackground()
    }, intervalMs)
  }

  /** Cancels the scheduled background sync. One that is already running continues. */
  cancel(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#isDue = false
  }

  async #syncInBackground(): Promise<void> {
    try {
      // A sync that outlasts the interval does not cover the commits written during it, so repeat.
      while (this.#isDue && this.#config.isOpen()) {
        this.#isDue = false
        await this.sync()
      }
    } catch (error) {
      this.#config.onFailure(error)
    } finally {
      this.#background = undefined
    }
  }
}
