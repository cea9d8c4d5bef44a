import { DEFAULT_STALL_TIMEOUT_MS } from '../../consumers/state/state.js'
import { internalsOf } from '../../core/internals.js'
import { isClosing } from '../../core/status.js'
import type { WalConsumer } from '../../core/types/consumers.js'
import type { WalBase } from '../../core/types/log.js'
import { viewHoldName } from '../../core/view-name.js'
import type { View } from './options.js'

/** Keeps the entries after a view's snapshot. It is a consumer with a reserved name, unless the view has its own `directory`. */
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
    if (view.directory === undefined)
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

  /** Restarts the stall timer of the hold. On JetStream, that is the consumer of the view's name, which `moveHold` moves. */
  recordProgress(): void {
    const { consumers } = internalsOf(this.#wal)!
    if (this.#consumer !== undefined) consumers.recordProgress(this.#consumer.name)
    else if (this.#view.moveHold !== undefined) consumers.recordProgress(this.#view.name)
  }

  isAfter(index: number): boolean {
    // `moveHold` moves an ordinary consumer of the writer.
    const hold = this.#consumer?.name ?? this.#view.name
    return this.#wal.consumers().some(({ name, checkpointIndex }) => name === hold && checkpointIndex > index)
  }

  async move(position: string): Promise<void> {
    await (this.#consumer?.seek({ position }) ?? this.#view.moveHold?.(position))
  }
}
