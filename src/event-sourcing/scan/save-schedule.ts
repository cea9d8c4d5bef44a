import { type Subscription, timer } from 'rxjs'
import { isClosing } from '../../core/status.js'
import type { WalBase } from '../../core/types/log.js'
import { LONGEST_TIMEOUT_MS } from '../../util/clock.js'
import type { StateAt } from './fold.js'
import type { View } from './options.js'
import type { ViewStorage } from './storage.js'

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
  #interval: Subscription | undefined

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
    this.#startInterval()
  }

  /** Sets what the next save stores. Pass undefined before the state changes. */
  offer(latest: StateAt<State> | undefined): void {
    this.#latest = latest
    this.#saveIfNeeded()
  }

  stop(): void {
    this.#phase = 'stopped'
    this.#interval?.unsubscribe()
    this.#wal.off('pause', this.#saveIfNeeded)
  }

  #startInterval(): void {
    const onElapsed = () => {
      this.#phase = 'due'
      this.#saveIfNeeded()
    }
    this.#phase = 'waiting'
    this.#interval?.unsubscribe()
    this.#interval = timer(Math.min(this.#view.saveIntervalMs, LONGEST_TIMEOUT_MS)).subscribe(onElapsed)
  }

  readonly #saveIfNeeded = (): void => {
    const latest = this.#latest
    if (latest === undefined || this.saving !== undefined || !this.#needsSave(latest.index)) return
    this.saving = this.#storage.save(latest).then(() => this.#onSaved(latest.index), this.#onError)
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
    this.#startInterval()
    // The log may have filled up meanwhile. A save that lacked space waits for the interval, or for the next 'pause'.
    if (this.#storage.isSavedAt(index)) this.#saveIfNeeded()
  }
}
