import type { Logger } from '../../core/types.js'
import { asyncOnly, type IoTask, runAsync } from '../../file-system/io-task.js'
import { PublishDeclined } from '../../segments/writing/publish.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'
import type { EventPublisher } from '../event-publisher.js'
import { isInvariantViolation } from './invariant.js'
import type { CommitStatistics } from './statistics.js'
import { SyncFailure } from './sync-failure.js'
import type { Watermarks } from './watermarks.js'

export interface SyncsConfig {
  store: SegmentStore
  clock: Clock
  logger: Logger
  /** From here on the logger is warned of a sync. */
  slowSyncMs: number
  publisher: EventPublisher
  marks: Watermarks
  statistics: CommitStatistics
  /** Whether a sync in the background still has a log to serve. */
  isOpen: () => boolean
  /** A sync in the background failed. */
  onFailure: (error: unknown) => void
}

/** The syncs of a log: measured, told of, and with a policy of intervals run beside the commits. */
export class Syncs {
  readonly #config: SyncsConfig
  #cancelTimer: (() => void) | undefined
  #background: Promise<void> | undefined
  /** An interval is over: what is committed by now is to be synced. */
  #isDue = false

  constructor(config: SyncsConfig) {
    this.#config = config
  }

  /** Resolves once no sync runs beside the commits: what must not overlap with one waits for this. */
  async idle(): Promise<void> {
    await this.#background
  }

  /** Everything up to `index` is on stable storage. `isBusy`: more is on its way there. */
  reached(index: number, isBusy = false): void {
    const { marks, store } = this.#config
    if (index <= marks.syncedIndex) return
    marks.synced(index)
    void store.publishMark(index, isBusy ? 'later' : 'soon')
  }

  /** Syncs what is committed. `forced`: looks at the log's files before anybody is told, however long ago that was done. */
  async run({ forced } = { forced: false }): Promise<void> {
    const index = this.#config.marks.writtenIndex
    await this.timed(() => this.#config.store.sync())
    if (forced || this.#config.store.own.isDue) await this.#config.store.own.assert()
    this.reached(index)
  }

  /** Runs a call that syncs. Throws SyncFailure, PublishDeclined, or the breach of a rule. */
  timed<T>(call: () => Promise<T>): Promise<T> {
    return runAsync(this.timing(asyncOnly(call)))
  }

  /** `timed`, for either way of making the calls. */
  *timing<T>(course: IoTask<T>): IoTask<T> {
    const { clock, store, logger, slowSyncMs } = this.#config
    const before = clock.monotonic()
    try {
      const result = yield* course
      const durationMs = clock.monotonic() - before
      this.#took(durationMs)
      if (durationMs >= slowSyncMs)
        logger.warn({ directory: store.directory, durationMs, slowSyncMs }, 'a sync was slow')
      return result
    } catch (error) {
      throw error instanceof PublishDeclined || isInvariantViolation(error) ? error : new SyncFailure(error)
    }
  }

  /** Makes durable what is written up to here. Undefined: the write has done that already. */
  upTo(writtenEnd: number): Promise<void> | undefined {
    const { store } = this.#config
    if (store.io !== 'direct') return runAsync(this.timing(store.syncing(writtenEnd)))
    this.#took(0)
    return undefined
  }

  #took(durationMs: number): void {
    this.#config.statistics.synced(durationMs)
    this.#config.publisher.publish('sync', { durationMs })
  }

  /** One sync in the background, within the interval. */
  later(intervalMs: number): void {
    this.#cancelTimer ??= this.#config.clock.setTimer(() => {
      this.#cancelTimer = undefined
      this.#isDue = true
      this.#background ??= this.#inBackground()
    }, intervalMs)
  }

  stop(): void {
    this.#cancelTimer?.()
  }

  async #inBackground(): Promise<void> {
    try {
      // Once more where a sync took longer than the interval: it does not know of what was written meanwhile.
      while (this.#isDue && this.#config.isOpen()) {
        this.#isDue = false
        await this.run()
      }
    } catch (error) {
      this.#config.onFailure(error)
    } finally {
      this.#background = undefined
    }
  }
}
