import { DEFAULT_STALL_TIMEOUT_MS } from '../../consumers/state/state.js'
import { viewHoldName } from '../../core/hold-kind.js'
import { internalsOf, type ViewFailure } from '../../core/internals.js'
import { isClosing } from '../../core/status.js'
import type { WalConsumer } from '../../core/types/consumers.js'
import type { WalBase } from '../../core/types/log.js'
import type { View } from './options.js'

/** Keeps the entries after a view's snapshot. It is a consumer with a reserved name, unless the view runs on a follower. */
export class ViewHold<T, State> {
  readonly #wal: WalBase<T>
  readonly #view: View<T, State>
  /** It never counts as stalled, because a view that is only queried lags by design. */
  readonly #consumer: WalConsumer<T> | undefined
  /** A second handle, whose timeout overrides that. */
  #watched: WalConsumer<T> | undefined

  constructor(wal: WalBase<T>, view: View<T, State>) {
    this.#wal = wal
    this.#view = view
    if (view.directory === undefined && !view.isReplica)
      this.#consumer = wal.consumer(viewHoldName(view.name), { stallTimeoutMs: Infinity })
  }

  /** Lets health() report the view if it stops saving. */
  watch(): void {
    if (this.#consumer === undefined || isClosing(this.#wal)) return
    this.#watched ??= this.#wal.consumer(viewHoldName(this.#view.name), { stallTimeoutMs: DEFAULT_STALL_TIMEOUT_MS })
  }

  unwatch(): void {
    this.#watched?.close().catch(() => undefined) // It has nothing of its own to store.
    this.#watched = undefined
  }

  setRunning(isRunning: boolean): void {
    if (this.#consumer !== undefined) internalsOf(this.#wal)!.consumers.setViewRunning(this.name, isRunning)
  }

  /** Stores why the view has failed with the hold, as for a consumer that has stopped. Undefined clears that. */
  async setFailure(failure: ViewFailure | undefined): Promise<void> {
    if (this.#consumer !== undefined) await internalsOf(this.#wal)!.consumers.setViewFailure(this.name, failure)
  }

  /** Restarts the stall timer of the hold. */
  recordProgress(): void {
    if (this.#consumer !== undefined || this.#view.moveHold !== undefined)
      internalsOf(this.#wal)!.consumers.recordProgress(this.name)
  }

  /** `moveHold` moves an ordinary consumer of the writer, which should have the name of the view. */
  get name(): string {
    return this.#consumer?.name ?? this.#view.name
  }

  /** See `RemainingView.holdIndex`. */
  get storedIndex(): number | undefined {
    if (this.#consumer === undefined) return this.#indexAtWriter()
    try {
      return internalsOf(this.#wal)!.consumers.checkpointIndex(this.name, undefined)
    } catch {
      return Infinity // The checkpoint is unusable. The next move replaces it, or reports why it cannot.
    }
  }

  #indexAtWriter(): number | undefined {
    const { isReplica, moveHold } = this.#view
    if (!isReplica && moveHold === undefined) return undefined
    const held = isReplica ? viewHoldName(this.name) : this.name
    const hold = this.#wal.consumers().find(({ name, checkpointIndex }) => name === held && checkpointIndex > 0)
    return hold?.checkpointIndex
  }

  /** False for an unusable checkpoint, which holds every entry. */
  isAfter(index: number): boolean {
    const { storedIndex = 0 } = this
    return storedIndex > index && storedIndex !== Infinity
  }

  async move(position: string): Promise<void> {
    await (this.#consumer?.seek({ position }) ?? this.#view.moveHold?.(position))
  }
}
