import { WalError } from '../../common/errors.js'
import { internalsOf } from '../../common/internals.js'
import type { WalBase } from '../../common/types/log.js'
import { settlesWithin, systemClock } from '../../util/clock.js'
import { type Deferred, deferred } from '../../util/waiters.js'
import type { Fold, StateAt } from './fold.js'
import type { View } from './options.js'
import type { SaveSchedule } from './save-schedule.js'
import type { ViewStorage } from './storage.js'

const UNSAVED =
  'view stopped without saving. Do not change evolve before its next start, which applies the latest entries again'

/** How long close() waits for a view to start, and then for it to complete an atomic batch. */
const APPLY_MS = 1000
/** How long it waits for a view that has started to catch up. */
const CATCH_UP_MS = 5000
/** How long close() waits for a save that depends on another process. */
const REMOTE_SAVE_MS = 3000

export interface LastSaveConfig<T, State> {
  wal: WalBase<T>
  view: View<T, State>
  storage: ViewStorage<T, State>
}

/**
 * Saves a view once more when it stops, so that the next release does not apply its latest entries with other code.
 * The fold first applies what the log has accepted, if close() has the time. If the save fails, it warns, and leaves what a crash would.
 */
export class LastSave<T, State> {
  readonly #config: LastSaveConfig<T, State>
  readonly #saves: SaveSchedule<T, State>
  readonly #releaseFold: () => void
  readonly #started = deferred<void>()
  /** Set from the view's first state until it fails. Without it, there is nothing to save. */
  #fold: Fold<T, State> | undefined
  #hasStarted = false
  #hasWarned = false
  #publishedIndex = -1
  /** What the log had accepted when the last subscriber left. */
  #goal = Infinity
  /** Set while close() waits for the view to catch up. */
  #caughtUp: Deferred<void> | undefined

  /** `releaseFold` is called, possibly several times, once the save no longer needs the fold. */
  constructor(config: LastSaveConfig<T, State>, saves: SaveSchedule<T, State>, releaseFold: () => void) {
    this.#config = config
    this.#saves = saves
    this.#releaseFold = releaseFold
  }

  /** Call it before the view emits its first state, at `index`. */
  arm(fold: Fold<T, State>, index: number): void {
    this.#fold = fold
    if (this.#hasStarted && !this.#config.storage.isSavedAt(index)) this.#warn(tooSlow())
  }

  /** Ends the saves of a view that has failed. */
  cancel(): void {
    this.#fold = undefined
    this.#start()
  }

  onPublish(index: number): void {
    this.#publishedIndex = index
    if (index >= this.#goal) this.#start()
    if (index >= this.#config.wal.committedIndex) this.#caughtUp?.resolve()
  }

  /**
   * The program may change the state from now on, so the remaining entries are applied to a copy. A lone query leaves
   * before the view follows the log, and does not pay for that copy and a second save.
   */
  onUnsubscribe(isFollowing: boolean): void {
    const { wal, view } = this.#config
    const fold = this.#hasStarted || !isFollowing ? undefined : this.#fold
    if (fold === undefined || (fold.latest?.index ?? -1) >= wal.lastIndex) {
      this.#start()
      return
    }

    try {
      fold.detach((state, index) => view.snapshots.roundTrip(state, index))
      this.#goal = wal.lastIndex
    } catch (error) {
      this.#start(error)
    }
  }

  /** The next run waits for this save, and its queries must not wait for a commit, which a full disk can delay for hours. */
  onNextRun(): void {
    this.#goal = Math.min(this.#goal, this.#config.wal.committedIndex)
    if (this.#publishedIndex >= this.#goal) this.#start()
  }

  /** Call it once the fold has ended, with its error if it has one. Resolves when every save has ended. */
  async finish(error?: unknown): Promise<void> {
    this.#start(error)
    await this.#saves.saving
  }

  /**
   * What close() waits for after its last commit. Neither a slow `evolve` nor a server that is down may exceed the
   * deadline of a shutdown, so each step has a limit. A save to a local disk has none, like the other writes of close().
   */
  async delayClose(): Promise<void> {
    const { wal, view, storage } = this.#config
    if (view.isReplica) return
    await this.#letCatchUp()

    this.#startAtBatchEnd()
    if (!(await settlesWithin(systemClock, this.#started.promise, APPLY_MS))) this.#start(tooSlow())

    const isInNats = internalsOf(wal)!.log.spansHosts && view.directory === undefined
    const limitMs = isInNats || view.moveHold !== undefined ? REMOTE_SAVE_MS : Infinity
    if (!(await settlesWithin(systemClock, this.finish(), limitMs))) {
      const peer = isInNats ? 'NATS' : 'moveHold()'
      this.#warn(new WalError('WAL_TIMEOUT', `close() has waited ${limitMs} ms for ${peer} to complete a save.`))
    }
    storage.close()
  }

  async #letCatchUp(): Promise<void> {
    if (this.#publishedIndex >= this.#config.wal.committedIndex) return
    this.#caughtUp = deferred()
    const ended = Promise.race([this.#caughtUp.promise, this.#started.promise])
    for (let waitedMs = 0; waitedMs === 0 || (waitedMs < CATCH_UP_MS && this.#fold !== undefined); waitedMs += APPLY_MS)
      if (await settlesWithin(systemClock, ended, APPLY_MS)) return
    this.#warn(tooSlow())
  }

  #startAtBatchEnd(): void {
    if (this.#fold === undefined || this.#hasStarted) this.#start()
    else this.#fold.atBatchEnd(() => this.#start())
  }

  /** `error` explains why the fold is inside a batch, if it is. */
  #start(error?: unknown): void {
    if (!this.#hasStarted) {
      this.#hasStarted = true
      const latest = this.#fold?.latest
      if (latest === undefined) this.#warn(error)
      this.#saves.stop(latest && this.#save(latest))
      this.#started.resolve()
    }
    this.#releaseFold()
  }

  #save(latest: StateAt<State>): Promise<void> {
    // A truncateAfter() right after an unsubscribe can cause two needless warnings: one here, and one at the next load.
    return this.#config.storage.saveLast(latest, this.#saves.saving).catch(error => this.#warn(error))
  }

  #warn(error: unknown): void {
    if (this.#fold === undefined || this.#hasWarned) return
    this.#hasWarned = true
    const { log, logger } = internalsOf(this.#config.wal)!
    logger?.warn({ log: log.name, view: this.#config.view.name, error }, UNSAVED)
  }
}

function tooSlow(): WalError {
  return new WalError('WAL_TIMEOUT', 'close() has stopped waiting for the view, which was still applying entries.')
}
