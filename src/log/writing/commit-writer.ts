import { WalError } from '../../core/errors.js'
import { sizes } from '../../core/tuning.js'
import { isFileTooBig } from '../../file-system/errno.js'
import { runAsync } from '../../file-system/io-task.js'
import type { SegmentEnd } from '../../segments/model/segment.js'
import { PublishDeclined } from '../../segments/writing/publish.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import type { PendingCommit } from './pending-commit.js'
import { SyncFailure } from './sync-failure.js'
import type { Syncs } from './syncs.js'

export interface CommitWriterConfig {
  store: SegmentStore
  syncs: Syncs
  /** Begins a new segment. */
  rotate: () => Promise<unknown>
  /** What is accepted from now on belongs into a new segment. */
  rotateLater: () => void
}

/** Writes commits behind the end of the log, in a segment of their own where they need one, and cuts off what a refused write left. */
export class CommitWriter {
  readonly #config: CommitWriterConfig
  /** A write was refused half way: what it left behind the last commit is cut off before anything is written there. */
  isUnfinished = false

  constructor(config: CommitWriterConfig) {
    this.#config = config
  }

  /**
   * Frames and writes commits; returns the end that each makes. A file that may not grow is not a full disk: another file may have room.
   */
  async write(commits: readonly PendingCommit[]): Promise<SegmentEnd[]> {
    const { store } = this.#config
    if (this.isUnfinished) await this.cutUnfinished()
    if (store.mustSucceed || this.outgrows(commits)) await this.makeReady(commits)
    else if (commits[0]!.rotateBefore) await this.#rotateOrGoOn()
    try {
      return await runAsync(store.writing(commits))
    } catch (error) {
      this.isUnfinished = true
      if (!isFileTooBig(error) || store.active.isEmpty) throw error
      return this.#writeToNext(commits, error)
    }
  }

  async #writeToNext(commits: readonly PendingCommit[], error: unknown): Promise<SegmentEnd[]> {
    await this.cutUnfinished()
    try {
      await this.#config.rotate()
    } catch (rotation) {
      throw rotation instanceof PublishDeclined ? error : new SyncFailure(rotation)
    }
    return this.write(commits)
  }

  /**
   * Whether the active segment cannot take them: it has no places left, or there may be an entry among them that is larger than those it
   * was made for, which its readers would take for damage. A commit is never smaller than an entry of it.
   */
  outgrows(commits: readonly PendingCommit[]): boolean {
    const { store } = this.#config
    if (this.#isFull(commits)) return true
    return store.limitsGrew && commits.some(({ bytes }) => bytes > store.active.header.maxEntryBytes)
  }

  /** A segment's limit is soft; where nobody could begin another one for long, as in a loop that blocks, it comes to this one. */
  #isFull(commits: readonly PendingCommit[]): boolean {
    const { active, format } = this.#config.store
    const end = commits.reduce((offset, { bytes }) => offset + bytes, active.end.offset)
    return !active.isEmpty && end > sizes.places * format.alignment
  }

  /**
   * Begins the segment that the first write to a backup, to what an older version wrote, of larger entries than before, or of `commits` that
   * the active one has no places for goes to.
   */
  async makeReady(commits: readonly PendingCommit[] = []): Promise<void> {
    const { store, syncs, rotate } = this.#config
    // An empty one has nothing to seal.
    const isReplaced = store.mustSucceed || (store.limitsGrew && store.active.isEmpty)
    if (isReplaced) await syncs.timed(() => store.beginSuccessor())
    else if (store.limitsGrew || this.#isFull(commits)) await rotate()
  }

  async cutUnfinished(): Promise<void> {
    if (!this.isUnfinished) return
    await this.#config.store.cutUnfinished()
    this.isUnfinished = false
  }

  /** A segment's limit is soft: where no new one can be had, the log goes on in the old one and tries again later. */
  async #rotateOrGoOn(): Promise<void> {
    try {
      await this.#config.rotate()
    } catch (error) {
      if (!(error instanceof PublishDeclined)) throw error instanceof WalError ? error : new SyncFailure(error)
      this.#config.rotateLater()
    }
  }
}
