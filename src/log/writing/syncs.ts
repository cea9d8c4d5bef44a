import type { Logger } from '../../core/types.js'
import { type Course, followed, waitedFor } from '../../file-system/io-task.js'
import { PublishDeclined } from '../../segments/writing/publish.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { Clock } from '../../util/clock.js'
import type { Announcer } from '../event-publisher.js'
import { isBreach } from './invariant.js'
import type { CommitStatistics } from './statistics.js'
import { SyncFailure } from './sync-failure.js'
import type { Watermarks } from './watermarks.js'

export interface SyncsParts {
  store: SegmentStore
  clock: Clock
  logger: Logger
  /** From here on the logger is warned of a sync. */
  slowSyncMs: number
  announcer: Announcer
  marks: Watermarks
  statistics: CommitStatistics
  /** Whether a sync in the background still has a log to serve. */
  isOpen: () => boolean
  /** A sync in the background failed. */
  onFailure: (error: unknown) => void
}

/** The syncs of a log: measured, told of, and with a policy of intervals run beside the commits. */
export class Syncs {
  readonly #parts: SyncsParts
  #cancelTimer: (() => void) | undefined
  #background: Promise<void> | undefined
  /** An interval is over: what is committed by now is to be synced. */
  #isDue = false

  constructor(parts: SyncsParts) {
    this.#parts = parts
  }

  /** Resolves once no sync runs beside the commits: what must not overlap with one waits for this. */
  async idle(): Promise<void> {
    await this.#background
  }

  /** Everything up to `index` is on stable storage. `isBusy`: more is on its way there. */
  reached(index: number, isBusy = false): void {
    const { marks, store } = this.#parts
    if (index <= marks.syncedIndex) return
    marks.synced(index)
    void store.publishMark(index, isBusy ? 'later' : 'soon')
  }

  /** Syncs what is committed. `forced`: looks at the log's files before anybody is told, however long ago that was done. */
  async run({ forced } = { forced: false }): Promise<void> {
    const index = this.#parts.marks.writtenIndex
    await this.timed(() => this.#parts.store.sync())
    if (forced || this.#parts.store.own.isDue) await this.#parts.store.own.assert()
    this.reached(index)
  }

  /** Runs a call that syncs. Throws SyncFailure, PublishDeclined, or the breach of a rule. */
  timed<T>(call: () => Promise<T>): Promise<T> {
    return followed(this.timing(waitedFor(call)))
  }

  /** `timed`, for either way of making the calls. */
  *timing<T>(course: Course<T>): Course<T> {
    const { clock, store, logger, slowSyncMs } = this.#parts
    const before = clock.monotonic()
    try {
      const result = yield* course
      const durationMs = clock.monotonic() - before
      this.#took(durationMs)
      if (durationMs >= slowSyncMs)
        logger.warn({ directory: store.directory, durationMs, slowSyncMs }, 'a sync was slow')
      return result
    } catch (error) {
      throw error instanceof PublishDeclined || isBreach(error) ? error : new SyncFailure(error)
    }
  }

  /** Makes durable what is written up to here. Undefined: the write has done that already. */
  upTo(writtenEnd: number): Promise<void> | undefined {
    const { store } = this.#parts
    if (store.io !== 'direct') return followed(this.timing(store.syncing(writtenEnd)))
    this.#took(0)
    return undefined
  }

  #took(durationMs: number): void {
    this.#parts.statistics.synced(durationMs)
    this.#parts.announcer.publish('sync', { durationMs })
  }

  /** One sync in the background, within the interval. */
  later(intervalMs: number): void {
    this.#cancelTimer ??= this.#parts.clock.setTimer(() => {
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
      while (this.#isDue && this.#parts.isOpen()) {
        this.#isDue = false
        await this.run()
      }
    } catch (error) {
      this.#parts.onFailure(error)
    } finally {
      this.#background = undefined
    }
  }
}
