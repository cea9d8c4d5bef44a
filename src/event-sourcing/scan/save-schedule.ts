import { type Subscription, timer } from 'rxjs'
import { internalsOf } from '../../core/internals.js'
import { isClosing } from '../../core/status.js'
import type { WalBase } from '../../core/types/log.js'
import { viewHoldName } from '../../core/view-name.js'
import type { StateAt } from './fold.js'
import type { View } from './options.js'
import type { ViewStorage } from './storage.js'

/** The shortest default interval. A longer wait is taken in steps of this length. */
const STEP_MS = 10_000
/** Each save writes the whole state. At this rate, that is less than 1 GB a day. */
const SAVED_BYTES_PER_MS = 10

/** Decides when a view that follows its log is saved: after each interval, and at once if the log is full. */
export class SaveSchedule<T, State> {
  /** The save in progress. It never rejects. */
  saving: Promise<void> | undefined
  readonly #wal: WalBase<T>
  readonly #view: View<T, State>
  readonly #storage: ViewStorage<T, State>
  readonly #onError: (error: unknown) => void
  #latest: StateAt<State> | undefined
  #phase: 'stopped' | 'waiting' | 'due' = 'stopped'
  #step: Subscription | undefined
  #deletionIndex = 0

  constructor(
    wal: WalBase<T>,
    view: View<T, State>,
    storage: ViewStorage<T, State>,
    onError: (error: unknown) => void,
  ) {
    this.#wal = wal
    this.#view = view
    this.#storage = storage
    this.#onError = onError
  }

  start(): void {
    this.#wal.on('pause', this.#saveIfNeeded)
    this.#wait()
  }

  /** Sets what the next save stores. Pass undefined before the state changes. */
  offer(latest: StateAt<State> | undefined): void {
    this.#latest = latest
    if (latest !== undefined) this.#deletionIndex = latest.deletionIndex
    this.#saveIfNeeded()
  }

  stop(): void {
    this.#phase = 'stopped'
    this.#step?.unsubscribe()
    this.#wal.off('pause', this.#saveIfNeeded)
  }

  #wait(waitedMs = 0): void {
    const { saveIntervalMs = this.#defaultIntervalMs() } = this.#view
    const stepMs = Math.min(saveIntervalMs - waitedMs, STEP_MS)
    const onElapsed = () => {
      this.#wait(waitedMs + stepMs)
      this.#saveIfNeeded()
    }
    this.#phase = stepMs > 0 ? 'waiting' : 'due'
    this.#step?.unsubscribe()
    if (stepMs > 0) this.#step = timer(stepMs).subscribe(onElapsed)
  }

  /** Grows with the snapshot, unless unsaved entries have left the active segment, or a snapshot may have a deleted key. */
  #defaultIntervalMs(): number {
    const { saved } = this.#storage
    const { log } = internalsOf(this.#wal)!
    // Only a save tells the writer that a follower's view is alive.
    if (saved === undefined || log.follower !== undefined) return STEP_MS

    const firstActiveIndex = Math.max(log.firstIndex, log.segmentInfos().at(-1)?.firstIndex ?? 0)
    const isUrgent = saved.index + 1 < firstActiveIndex || saved.oldestIndex < this.#deletionIndex
    return isUrgent ? STEP_MS : Math.max(STEP_MS, saved.bytes / SAVED_BYTES_PER_MS)
  }

  readonly #saveIfNeeded = (): void => {
    const latest = this.#latest
    if (latest === undefined || this.saving !== undefined) return
    if (!this.#needsSave(latest.index)) this.#reportProgress()
    else this.saving = this.#storage.save(latest).then(() => this.#onSaved(latest.index), this.#onError)
  }

  /** The hold of a view that has caught up, and whose last save has succeeded, lags on purpose. health() must pass. */
  #reportProgress(): void {
    if (this.#storage.saved) internalsOf(this.#wal)!.consumers.recordProgress(viewHoldName(this.#view.name))
  }

  #needsSave(index: number): boolean {
    if (this.#phase === 'stopped' || isClosing(this.#wal)) return false
    // So an idle view saves once more, which removes erased data from its directory.
    if (this.#phase === 'due') return !this.#storage.isSavedOnlyAt(index)
    return this.#wal.status === 'paused' && !this.#storage.isSavedAt(index)
  }

  #onSaved(index: number): void {
    this.saving = undefined
    if (this.#phase === 'stopped') return
    this.#wait()
    // The log may have filled up meanwhile. A save that lacked space waits for the interval, or for the next 'pause'.
    if (this.#storage.isSavedAt(index)) this.#saveIfNeeded()
  }
}
